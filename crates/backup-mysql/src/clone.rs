//! Copies a MySQL server with `CLONE LOCAL` into the staging directory.
//!
//! Only a server can tell which transactions a clone has. A private server therefore recovers the
//! clone before it is stored.

use crate::{
    base::{Files, Source},
    private::{Keys, PrivateServer},
    server::query,
    state::State,
};
use sempre_backup::Writing;
use sempre_backup_jobs::{Error, Result};
use sempre_backup_log::list_files;
use sempre_model::Topology;
use sempre_model::legacy::stored::ONLY_INNODB;
use sempre_mysql::{ADMIN, LoadWatch, Session, quoted};
use std::time::{Duration, Instant};

/// The free space that must remain for the server after the clone.
const SPARE_BYTES: u64 = 512 << 20;
/// The error code for too many concurrent clones.
const TOO_MANY: u16 = 3634;
/// The error code for a tablespace outside the data directory, whose copy would have the same path.
const FILE_EXISTS: u16 = 1086;
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The time for the agent to find that a change of `gtid_purged` was no load.
const LOAD_CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// The tables that `CLONE` copies without their rows.
const NOT_COPIED: &str = "SELECT CONCAT(TABLE_SCHEMA, '.', TABLE_NAME) FROM information_schema.TABLES \
    WHERE TABLE_TYPE = 'BASE TABLE' AND ENGINE NOT IN ('InnoDB', 'BLACKHOLE', 'MEMORY') \
    AND TABLE_SCHEMA NOT IN ('mysql', 'performance_schema') ORDER BY 1 LIMIT 10";
/// Removes the member's replication source with its password, and its part in a group.
const FORGET_MEMBER: [&str; 5] = [
    "RESET REPLICA ALL",
    "DELETE FROM mysql.slave_master_info",
    "DELETE FROM mysql.slave_relay_log_info",
    "DELETE FROM mysql.slave_worker_info",
    "DELETE FROM mysql.component WHERE component_urn LIKE '%group_replication%'",
];

/// Stores the files of the running server.
pub(crate) async fn copy(source: &mut Source<'_>, writing: &mut Writing) -> Result<Files> {
    end_abandoned(&mut source.session).await?;
    source.staging.clear()?;
    let before = executed_without_load(source).await?;
    let staging = &source.staging.path;
    let needed = sempre_mysql::data_bytes(&source.server.layout.data_dir) + SPARE_BYTES;
    let free = sempre_fs_util::free_bytes(staging).map_err(Error::io("stat", staging))?;
    if free < needed {
        return Err(Error::Refused(format!(
            "a backup of MySQL needs {} MB in {} for a temporary copy, but only {} MB are free. Free some space, or back up another member",
            needed >> 20,
            staging.display(),
            free >> 20
        )));
    }
    let (session, dir) = (&mut source.session, staging.join("data"));
    let skipped: Vec<_> = query(session, NOT_COPIED).await?.rows.into_iter().flatten().collect();
    let skipped = skipped.into_iter().flatten().collect::<Vec<_>>().join(", ");
    // The limit does not apply to the clones of other members, because their servers set it.
    let megabytes = source.task.max_bytes_per_s.map_or(0, |rate| (rate >> 20).clamp(1, 1 << 20));
    query(session, &format!("SET GLOBAL clone_max_data_bandwidth = {megabytes}")).await?;
    let clone = format!("CLONE LOCAL DATA DIRECTORY = {}", quoted(&dir.to_string_lossy()));
    while let Err(error) = session.query(&clone).await {
        match error {
            sempre_mysql::Error::Server { code: TOO_MANY, .. } => {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            sempre_mysql::Error::Server { code: FILE_EXISTS, message } => {
                return Err(Error::Refused(format!(
                    "MySQL cannot back up a tablespace outside its data directory ({message}). \
                     Move it with `ALTER TABLE ... TABLESPACE = innodb_file_per_table`"
                )));
            }
            error => return Err(Error::Refused(format!("`CLONE LOCAL` failed: {error}"))),
        }
    }
    let purged = State::parse(query(session, "SELECT @@gtid_purged").await?.value())?;
    if before.is_some_and(|before| !before.contains(&purged)) {
        return Err(Error::Refused("`gtid_purged` grew during the copy, so a dump may be loaded only in part. Repeat the backup".into()));
    }

    let mut server =
        PrivateServer::start(&source.installation, &dir, &source.options, Keys::Installed).await?;
    let state = State::parse(query(&mut server.session, "SELECT @@gtid_executed").await?.value())?;
    server.session.run(FORGET_MEMBER).await.map_err(Error::engine)?;
    server.stop().await?;
    let is_temporary = |path: &str| {
        let is_spare_log = path.starts_with("#innodb_redo/") && path.ends_with("_tmp");
        is_spare_log || path == "auto.cnf"
    };
    let files = list_files(&dir, &is_temporary)?;
    source.progress.expect(files.iter().map(sempre_backup::Source::file_bytes).sum());
    let alarm = format!("{ONLY_INNODB}, so it lacks those of {skipped}");
    let alarms = Vec::from_iter((!skipped.is_empty()).then_some(alarm));
    Ok(Files { state, sorted_segments: writing.copy(files).await?, late_segments: 0, alarms })
}

/// The transactions of a primary that is not loading a dump with GTIDs. A copy during such a load
/// would have its GTIDs and part of its rows. `None` for a server that cannot load one.
async fn executed_without_load(source: &mut Source<'_>) -> Result<Option<State>> {
    if source.server.primary.is_some() || source.server.topology != Topology::Standbys {
        return Ok(None);
    }
    let ends = Instant::now() + LOAD_CHECK_TIMEOUT;
    while Instant::now() < ends {
        let executed = source.committed().await?;
        let purged = query(&mut source.session, "SELECT @@gtid_purged").await?;
        if !LoadWatch::may_be_loading(&source.server.layout, purged.value()) {
            return Ok(Some(executed));
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    Err(Error::Refused(
        "a dump is being loaded without the binary log, so the copy would lack rows. Repeat the \
         backup after the load"
            .into(),
    ))
}

/// Ends the clone of a backup that was killed. The server would complete it.
async fn end_abandoned(session: &mut Session) -> Result<()> {
    let running = format!(
        "SELECT ID FROM information_schema.PROCESSLIST WHERE USER = '{ADMIN}' AND INFO LIKE 'CLONE LOCAL%'"
    );
    while let Ok(id) = query(session, &running).await?.value().parse::<u64>() {
        // It may have ended meanwhile.
        let _ = session.query(&format!("KILL {id}")).await;
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    Ok(())
}
