//! The steps before and after copying that all kinds of backup share.

use crate::{Backup, Baseline, Repository, Result, Stats, Writer, alarm::is_open};

impl Repository {
    /// Drops a damaged parent, so that all blocks are stored again, and returns an alarm.
    pub async fn check_parent(&self, writer: &mut Writer) -> Result<Option<String>> {
        let Some(parent) = writer.parent() else { return Ok(None) };
        let why = match self.has_known_damage(parent).await? {
            true => Some("a verification found that".to_owned()),
            false => self.probe(parent).await?,
        };
        let Some(why) = why else { return Ok(None) };
        let damaged = format!("backup {} is damaged ({why})", parent.id);
        tracing::error!("{damaged}");
        writer.parent = None;
        Ok(Some(format!("{damaged}: a full backup was taken instead")))
    }

    /// Reads the newest backup, and records its damage for [`Repository::check_parent`].
    pub async fn verify_newest(&self) -> Result<()> {
        let Some(newest) = self.backups().await?.pop() else { return Ok(()) };
        if self.has_known_damage(&newest).await? {
            return Ok(());
        }
        let verified =
            self.verify(Some(&newest.id), Default::default(), Default::default()).await?;
        let mut known = self.known_damage().await?;
        known.add(&verified);
        self.root.as_deref().unwrap_or(self).record_damage(&known).await
    }

    /// The anomalies of a new backup compared with earlier ones.
    pub async fn alarms_of(&self, now: &Stats) -> Result<Vec<String>> {
        Ok(self.baseline().await?.alarms(now))
    }

    /// The backups with which a new one is compared.
    pub async fn baseline(&self) -> Result<Baseline> {
        let subject = match (&self.snapshots, self.image_name()) {
            (Some(_), _) => "the file set",
            (_, Some(_)) => "the image",
            _ => "the database",
        };
        Ok(Baseline::new(subject, &self.backups().await?, &self.accepted().await?))
    }

    /// The backup that retention could remove if `wanted` were forgotten with its open alarm. Later
    /// backups were compared with `wanted`, so they have no alarm of their own.
    pub async fn protected_by(&self, wanted: &str) -> Result<Option<String>> {
        let (backups, accepted) = (self.backups().await?, self.accepted().await?);
        let is_meant =
            |backup: &Backup| backup.id.starts_with(wanted) && is_open(backup, &accepted);
        Ok(backups.windows(3).find(|three| is_meant(&three[1])).map(|three| three[0].id.clone()))
    }

    /// The oldest backup whose alarms suspend retention.
    pub async fn open_alarm(&self) -> Result<Option<Backup>> {
        let accepted = self.accepted().await?;
        Ok(self.backups().await?.into_iter().find(|backup| is_open(backup, &accepted)))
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
