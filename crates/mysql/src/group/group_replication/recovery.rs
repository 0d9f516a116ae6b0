//! Remembers that a joining member could not apply a transaction of its donor. Its own relay log
//! does not show that, and each further join would fail at the same transaction.

use crate::{
    Error, Instance, Result, Session, is_disk_full,
    server::disk::{read_or_empty, write_json},
};
use sempre_fs_util::if_found;
use std::fs;

/// The file is in the data directory, because it describes these data.
const FILE: &str = "recovery-failure.sempre.json";

/// MySQL resets the channel after a successful recovery, and keeps its error after a failed one.
const FAILURE: &str = "SELECT w.LAST_ERROR_MESSAGE FROM performance_schema.replication_applier_status_by_worker w \
     JOIN performance_schema.replication_group_members m ON m.MEMBER_ID = @@server_uuid WHERE \
     m.MEMBER_STATE = 'ERROR' AND w.CHANNEL_NAME = 'group_replication_recovery' AND \
     w.LAST_ERROR_NUMBER <> 0 ORDER BY w.LAST_ERROR_TIMESTAMP";

impl Session {
    /// The applier's error, if the server has left its group because distributed recovery could not
    /// apply a transaction. A full disk does not count.
    pub async fn recovery_failure(&mut self) -> Result<Option<String>> {
        let why = self.query(FAILURE).await?.value().to_owned();
        Ok(Some(why).filter(|why| !why.is_empty() && !is_disk_full(why)))
    }
}

impl Instance {
    /// The stored result of [`Session::recovery_failure`].
    pub fn recovery_failure(&self) -> Result<Option<String>> {
        Ok(serde_json::from_str(&read_or_empty(&self.layout.data_dir.join(FILE))?).ok())
    }

    /// Stores or removes [`Instance::recovery_failure`].
    pub fn set_recovery_failure(&self, why: Option<&str>) -> Result<()> {
        let path = self.layout.data_dir.join(FILE);
        if let Some(why) = why {
            return write_json(&path, &why);
        }
        if_found(fs::remove_file(&path)).map(drop).map_err(Error::io("remove", &path))
    }
}
