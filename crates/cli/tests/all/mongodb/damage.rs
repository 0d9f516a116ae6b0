//! Scrubs of WiredTiger's files, and the repair of a damaged primary.

use crate::mongodb::rig::{self, Load, READ_WRITE, on, until_on};
use std::{
    fs::{self, File},
    os::unix::fs::FileExt,
};

const SCRUB: [&str; 2] = ["scrub", "--unthrottled"];
/// The content of a document. WiredTiger does not compress a block that is so small.
const MARK: &str = "0123456789abcdef";

#[test]
#[ignore = "needs MongoDB"]
fn mongodb_primary_with_a_damaged_block_is_replaced_and_cloned() {
    let cluster = rig::start(rig::three());
    let primary = cluster.until_primary();
    let load = Load::start(&rig::uri(&cluster, &primary, READ_WRITE));
    on(&cluster, &primary, &format!("app.kept.insert_one({{'_id': '{MARK}'}}).acknowledged"));
    let table = on(&cluster, &primary, "app.command('collStats', 'kept')['wiredTiger']['uri']");
    let ident = table.as_str().unwrap().rsplit(':').next().unwrap();
    let path = cluster.data_dir(&primary).join(format!("{ident}.wt"));
    let offset = cluster.until("a checkpoint has the document", |cluster| {
        on(cluster, &primary, "admin.command('fsync')['ok']");
        let bytes = fs::read(&path).unwrap();
        bytes.windows(MARK.len()).rposition(|window| window == MARK.as_bytes())
    });
    cluster.ok(&SCRUB);
    load.finish();
    let rows = on(&cluster, &primary, "app.rows.count_documents({})");

    let file = File::options().write(true).open(&path).unwrap();
    file.write_all_at(&Vec::from_iter(MARK.bytes().map(|byte| !byte)), offset as u64).unwrap();
    file.sync_all().unwrap();
    // Its exit code depends on how soon the clone begins.
    cluster.at(&primary, &SCRUB);
    let block = offset - offset % 4096;
    let event = cluster.until_event(&format!("page {block} of table kept in database app"));
    assert!(event.contains(&primary), "{event}");
    cluster.until_successor(&primary);
    cluster.until_event(&format!("{primary} is cloned again"));
    cluster.until_healthy();
    until_on(&cluster, &primary, "app.kept.find_one()['_id']", MARK);
    until_on(&cluster, &primary, "app.rows.count_documents({})", rows);
    cluster.ok(&SCRUB);
}
