//! Writes and DDL whose states recur, which is the hardest case for a comparison.

use super::data::execute;
use crate::{common::cluster::Cluster, scenario::database::Database};
use std::{
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
};

const WRITES: &str = "BEGIN; UPDATE hot SET n = n + 1 WHERE id = 1; INSERT INTO queue VALUES (1); \
    UPDATE hot SET n = 1 - n WHERE id = 2; INSERT INTO history (n) VALUES (1); COMMIT; \
    BEGIN; DELETE FROM queue; UPDATE changed SET n = n + 1 WHERE id = 9000; COMMIT; ";
const DDL: [&str; 8] = [
    "ALTER TABLE altered ADD COLUMN extra int DEFAULT 7",
    "CREATE TABLE brief (id int PRIMARY KEY)",
    "CREATE INDEX by_extra ON altered (extra)",
    "CREATE USER brief",
    "TRUNCATE TABLE brief",
    "ALTER TABLE altered DROP COLUMN extra",
    "DROP TABLE brief",
    "DROP USER brief",
];
const MONGODB_WRITES: &str = "len([(app.hot.update_one({}, {'$inc': {'n': 1}}), \
    app.queue.insert_one({'_id': 1}), app.history.insert_one({}), app.queue.delete_one({}), \
    app.changed.update_one({'_id': 9000}, {'$inc': {'n': 1}})) for _ in range(100)])";
const MONGODB_DDL: &str = "len([(app.altered.insert_one({}), app.altered.create_index('extra'), \
    app.brief.insert_one({}), app.altered.drop_indexes(), app.brief.drop()) for _ in range(5)])";

/// Runs `work` while one client writes and another changes definitions.
pub fn during(database: &Database, cluster: &Cluster, work: impl FnOnce()) {
    let writes = WRITES.repeat(200);
    let clients = match database {
        Database::Mongodb => [vec![MONGODB_WRITES], vec![MONGODB_DDL]],
        // The full-page image of a new role would repair the changed account.
        Database::Postgresql => {
            [vec![writes.as_str()], DDL.into_iter().filter(|ddl| !ddl.contains("USER")).collect()]
        }
        _ => [vec![writes.as_str()], DDL.to_vec()],
    };
    let is_done = &AtomicBool::new(false);
    thread::scope(|scope| {
        for texts in &clients {
            scope.spawn(move || {
                while !is_done.load(Relaxed) {
                    texts.iter().for_each(|text| execute(database, cluster, text));
                }
            });
        }
        let result = catch_unwind(AssertUnwindSafe(work));
        is_done.store(true, Relaxed);
        result.unwrap_or_else(|panic| resume_unwind(panic));
    });
}
