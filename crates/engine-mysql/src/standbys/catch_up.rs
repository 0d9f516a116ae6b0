//! Supplies a standby with purged binary logs from a repository, which avoids a clone.

use crate::MysqlJob;
use anyhow::{Result, ensure};
use sempre_backup_jobs::worker;
use sempre_backup_mysql::{CatchUp, Seed};
use sempre_model::MemberId;
use sempre_mysql::{Flavour, Session};
use std::{convert::Infallible, time::Duration};
use tokio::time::sleep;

/// The interval at which the position is reported.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

impl MysqlJob {
    /// Applies the archived transactions that this standby lacks. Returns the repository's name, or
    /// `None` if no repository helps.
    pub(super) async fn take_archived_log(&self, upstream: &MemberId) -> Option<String> {
        let (me, all) = (&self.server.instance.me, &self.record.backups.repositories);
        for (name, _) in all.iter().filter(|(_, known)| known.is_reached_by(me)) {
            match self.take_log_of(name, upstream).await {
                Ok(()) => return Some(name.clone()),
                Err(error) => {
                    let why = format!("{error:#}");
                    tracing::warn!(
                        repository = name,
                        why,
                        "could not catch up from the repository"
                    );
                }
            }
        }
        None
    }

    async fn take_log_of(&self, repository: &str, upstream: &MemberId) -> Result<()> {
        let mut session = self.server.session().await?;
        session.stop_receiving().await?;
        self.apply_relay_log(&mut session).await?;
        let (own, theirs) = (session.history().await?, self.history_of(upstream).await?);
        ensure!(
            own.beyond(&theirs).is_empty(),
            "this member has transactions that {upstream} lacks"
        );
        let catch_up = CatchUp {
            socket: self.server.instance.socket(),
            password: self.password()?,
            own: own.to_string(),
            upstream: theirs.to_string(),
        };
        let seed = Seed { catch_up: Some(catch_up), ..self.seed_request(repository)? };
        let job = seed.job(self.record.engine())?;

        let flavour = session.flavour();
        let reset = ["STOP SLAVE", "RESET SLAVE ALL"].map(|statement| flavour.translate(statement));
        session.run(reset.clone()).await?;
        // MariaDB's parallel applier crashes on these relay logs.
        let mut usual = None;
        if flavour == Flavour::Mariadb {
            let threads = session.query("SELECT @@global.slave_parallel_threads").await?;
            usual = Some(format!("SET GLOBAL slave_parallel_threads = {}", threads.value()));
            session.run(["SET GLOBAL slave_parallel_threads = 0"]).await?;
        }
        let applied = tokio::select! {
            applied = worker::run_to_completion(job, drop) => applied,
            never = self.report_applied(&mut session, repository) => match never {},
        };
        // The report may have left a statement without its answer.
        let mut session = self.server.session().await?;
        session.run(reset.into_iter().chain(usual).collect::<Vec<_>>()).await?;
        Ok(applied.map(drop)?)
    }

    async fn report_applied(&self, session: &mut Session, repository: &str) -> Infallible {
        loop {
            if let Ok(history) = session.committed().await {
                let position = self.record.engine().position_text(history.end().1);
                (self.progress)(format!(
                    "applying the binary log from {repository}, at {position}"
                ));
            }
            sleep(REPORT_INTERVAL).await;
        }
    }
}
