//! The steps before and after copying that all kinds of backup share.

use crate::{COMPARED, Repository, Result, Stats, Writer, alarms};

impl Repository {
    /// Drops a damaged parent, so that all blocks are stored again, and returns an alarm.
    pub async fn check_parent(&self, writer: &mut Writer) -> Result<Option<String>> {
        let Some(parent) = writer.parent() else { return Ok(None) };
        let Some(why) = self.probe(parent).await? else { return Ok(None) };
        let damaged = format!("backup {} is damaged ({why})", parent.id);
        tracing::error!("{damaged}");
        writer.forsake_parent();
        Ok(Some(format!("{damaged}: a full backup was taken instead")))
    }

    /// The anomalies of a new backup compared with earlier ones.
    pub async fn alarms_of(&self, now: &Stats) -> Result<Vec<String>> {
        let (before, accepted) = (self.backups().await?, self.accepted().await?);
        let fine = before.iter().filter(|b| b.alarms.is_empty() || accepted.contains(&b.id));
        let fine: Vec<Stats> = fine.map(|backup| backup.stats).collect();
        let compared = &fine[fine.len().saturating_sub(COMPARED)..];
        let found = alarms(now, before.last().map(|backup| &backup.stats), compared);
        Ok(match self.image_name() {
            Some(_) => found.iter().map(|text| text.replace("the database", "the image")).collect(),
            None => found,
        })
    }

    /// Removes the objects of a backup that failed for lack of space. They would keep the
    /// repository full, and stop the archiver, until the writer's lease ends.
    pub async fn discard_attempt(&self, id: &str, now_unix_ms: u64) {
        let freed = async {
            self.abandon(id, now_unix_ms).await?;
            self.collect(now_unix_ms).await
        };
        if let Err(error) = freed.await {
            tracing::warn!("the objects of the failed backup {id} remain: {error}");
        }
    }
}
