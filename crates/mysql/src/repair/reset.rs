//! Detects a reset of the binary log (`RESET MASTER`, `RESET BINARY LOGS AND GTIDS`).
//!
//! A reset makes the server reuse GTIDs, so equal positions no longer mean equal data. A file in
//! the data directory records the GTID history and the newest binary log. After a reset, a primary
//! restores that history and skips [`GAP`] sequence numbers. No standby can receive the skipped
//! transactions, so every standby is cloned again. A standby that was reset is cloned again, too.

use crate::{
    Error, Flavour, History, Instance, Result, Session,
    gtid::DOMAIN,
    quoted,
    repair::outside_run::log_number,
    server::{disk::write_json, settings::CLOSED},
};
use nix::unistd::Pid;
use sempre_fs_util::if_found;
use sempre_wire::my::binlog::MAGIC;
use serde::{Deserialize, Serialize};
use std::{
    fs::{self, File},
    io::Read,
    path::{Path, PathBuf},
};

/// The file is written once for each binary log, and a binary log has far fewer transactions. So
/// the position after the gap is beyond that of any standby.
const GAP: u64 = 1 << 32;
/// The beginning of the UUID under which MySQL records a gap.
const GAP_UUID: &str = "73656d70-7265-4000-8001-";
const FILE: &str = "sempre-binlog.json";

/// The content of [`FILE`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Baseline {
    format: u16,
    /// The name of the newest binary log.
    pub(crate) log: String,
    /// The time in its first event, seconds since 1970. A reset reuses names.
    pub(crate) created: u32,
    pub(crate) history: String,
    /// The highest number of a binary log that the agent's own server can have begun with.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) own_until: Option<u64>,
    /// Why this standby must be cloned again.
    #[serde(skip_serializing_if = "Option::is_none")]
    fault: Option<String>,
}

/// The highest position seen of one server process.
#[derive(Default)]
pub(crate) struct Position {
    process: Option<Pid>,
    count: u64,
    went_back: bool,
    /// The errant transactions that were found to have changed data.
    pub(crate) harmful: String,
}

impl History {
    /// Whether this MySQL history has the gap that follows a reset.
    pub fn has_gap(&self) -> bool {
        self.set().intervals().keys().any(|server| server.starts_with(GAP_UUID))
    }
}

/// The time at which a binary log was created. None if it does not exist.
pub(crate) fn created(log: &Path) -> Result<Option<u32>> {
    let mut head = [0; MAGIC.len() + 4];
    let read = if_found(File::open(log).and_then(|mut file| file.read_exact(&mut head)));
    let read = read.map_err(Error::io("read", log))?;
    Ok(read.map(|()| u32::from_le_bytes([head[4], head[5], head[6], head[7]])))
}

pub(crate) fn file_name(log: Option<&PathBuf>) -> String {
    log.and_then(|log| log.file_name()).unwrap_or_default().to_string_lossy().into_owned()
}

impl Instance {
    pub(crate) fn baseline(&self) -> Option<Baseline> {
        serde_json::from_slice(&fs::read(self.layout.data_dir.join(FILE)).ok()?).ok()
    }

    fn write_baseline(&self, baseline: Baseline) -> Result<()> {
        write_json(&self.layout.data_dir.join(FILE), &Baseline { format: 1, ..baseline })
    }

    /// A failure, such as a full disk, must not stop a failover. The older baseline stays valid.
    pub(crate) fn advance_baseline(&self, baseline: Baseline) {
        if let Err(error) = self.write_baseline(baseline) {
            tracing::debug!(%error, "the state of the binary log was not recorded");
        }
    }

    /// A baseline for the server's present state. The log is read first: a reset between the two
    /// reads must not pair the new log with the old history.
    async fn present(&self, session: &mut Session) -> Result<(Baseline, History)> {
        let log = file_name(self.binary_logs()?.last());
        let created = created(&self.layout.data_dir.join(&log))?.unwrap_or_default();
        let history = session.committed().await?;
        let (own_until, text) = (Some(log_number(Path::new(&log))), history.to_string());
        let baseline = Baseline { log, created, history: text, own_until, ..Baseline::default() };
        Ok((baseline, history))
    }

    /// Returns the recorded history if the binary log was reset. Otherwise updates the baseline.
    async fn lost_history(
        &self,
        session: &mut Session,
        seen: &mut Position,
    ) -> Result<Option<History>> {
        let (present, now) = self.present(session).await?;
        if seen.process != session.process {
            *seen = Position { process: session.process, ..Position::default() };
        }
        seen.went_back |= now.count() < seen.count;
        seen.count = seen.count.max(now.count());
        let Some(baseline) = self.baseline() else {
            if now.count() > 0 {
                self.advance_baseline(present);
            }
            return Ok(None);
        };
        let recorded: History = baseline.history.parse()?;
        let was_reset = match self.flavour() {
            Flavour::Mysql => !recorded.is_within(&now),
            Flavour::Mariadb => {
                created(&self.layout.data_dir.join(&baseline.log))? != Some(baseline.created)
                    && self.logs_begin_empty(session).await?
            }
        };
        if was_reset || seen.went_back {
            return Ok(Some(recorded));
        }
        if (&present.log, present.own_until) != (&baseline.log, baseline.own_until)
            || now.end().0 != recorded.end().0
        {
            self.advance_baseline(Baseline { fault: baseline.fault, ..present });
        }
        Ok(None)
    }

    /// After a purge, the oldest log of MariaDB lists the transactions before it. After a reset it
    /// lists none.
    async fn logs_begin_empty(&self, session: &mut Session) -> Result<bool> {
        let found = session.query(&format!("SELECT {} = ''", self.start_of_logs()?)).await?;
        Ok(found.value() == "1")
    }

    /// The SQL expression for MariaDB's position at the beginning of its oldest binary log.
    pub(crate) fn start_of_logs(&self) -> Result<String> {
        Ok(format!("BINLOG_GTID_POS({}, 4)", quoted(&file_name(self.binary_logs()?.first()))))
    }

    /// If the binary log of this primary was reset, moves its position beyond every earlier one.
    /// Returns whether it did.
    pub async fn restore_history(&self, session: &mut Session) -> Result<bool> {
        let mut seen = self.shared.position.lock().await;
        let Some(recorded) = self.lost_history(session, &mut seen).await? else { return Ok(false) };
        let end = recorded.count().max(seen.count) + GAP;
        session.disconnect_standbys().await?;
        match self.flavour() {
            Flavour::Mariadb => session.replace_gtid_state(recorded, end).await?,
            Flavour::Mysql => session.add_purged_gtids(recorded, end).await?,
        }
        session.disconnect_standbys().await?;
        self.accept_reset(session, &mut seen).await?;
        self.shared.repairs.report(
            "binary-log-reset",
            "the binary log of the primary was reset; its position has been moved forward, and every standby is cloned again".into(),
        );
        Ok(true)
    }

    /// Takes the binary log as it is now for the baseline.
    pub(crate) async fn accept_reset(
        &self,
        session: &mut Session,
        seen: &mut Position,
    ) -> Result<()> {
        self.write_baseline(self.present(session).await?.0)?;
        *seen = Position::default();
        Ok(())
    }

    /// Marks this standby for cloning if its binary log was reset or if it filters replication.
    /// The mark stays until the data directory is replaced.
    pub async fn check_standby(&self, session: &mut Session) -> Result<()> {
        let mut seen = self.shared.position.lock().await;
        if self.fault().is_some() {
            return Ok(());
        }
        let fault = if self.lost_history(session, &mut seen).await?.is_some() {
            "its binary log was reset"
        } else if session.status().await?.is_some_and(|status| status.is_filtered) {
            "a replication filter was set, so it may lack rows"
        } else {
            return Ok(());
        };
        self.mark_fault(fault)
    }

    /// Adds MySQL's `gtid_purged` to the recorded history, because no binary log shows a change of
    /// it. Returns whether that succeeded.
    pub(crate) fn record_purged(&self, purged: &str) -> bool {
        let Ok(_exclusive) = self.shared.position.try_lock() else { return false };
        let Some(baseline) = self.baseline() else { return false };
        format!("{},{purged}", baseline.history).parse::<History>().is_ok_and(|all| {
            let history = all.to_string();
            history == baseline.history
                || self.write_baseline(Baseline { history, ..baseline }).is_ok()
        })
    }

    /// Marks this standby for cloning. It is not promoted until then.
    pub fn mark_fault(&self, fault: &str) -> Result<()> {
        let baseline = self.baseline().unwrap_or_default();
        self.write_baseline(Baseline { fault: Some(fault.into()), ..baseline })
    }

    /// Why this standby must be cloned again. See [`Instance::check_standby`].
    pub fn fault(&self) -> Option<String> {
        self.baseline()?.fault
    }
}

impl Session {
    /// After a reset, a dump thread can wait forever at an offset of a file that was replaced.
    pub(crate) async fn disconnect_standbys(&mut self) -> Result<()> {
        let dumps =
            "SELECT ID FROM information_schema.PROCESSLIST WHERE COMMAND LIKE 'Binlog Dump%'";
        self.kill_selected(dumps).await
    }

    /// MariaDB accepts a new state only while its binary log is empty, and a reset waits for commits
    /// that no standby can acknowledge. So clients are disconnected and kept out meanwhile.
    async fn replace_gtid_state(&mut self, recorded: History, end: u64) -> Result<()> {
        let own =
            self.query("SELECT @@global.server_id AS id, @@global.init_connect AS init").await?;
        let last: History = format!("{DOMAIN}-{}-{end}", own.get("id")).parse()?;
        let state = quoted(&recorded.without_errant().with(&last).to_string());
        let init_connect = |text: &str| [format!("SET GLOBAL init_connect = {}", quoted(text))];
        self.run(init_connect(CLOSED)).await?;
        self.disconnect_clients().await?;
        let set = format!("SET GLOBAL gtid_binlog_state = {state}");
        let outcome = self.run(["RESET MASTER", &set]).await;
        self.run(init_connect(own.get("init"))).await?;
        outcome
    }

    /// The server's own GTIDs are left out, because new transactions are taking them.
    async fn add_purged_gtids(&mut self, recorded: History, end: u64) -> Result<()> {
        let kept = recorded.without_after(&self.server_uuid().await?, 0);
        let gap = format!("{GAP_UUID}{end:012x}:1-{}", end - kept.count());
        let all = quoted(&format!("{kept},{gap}").parse::<History>()?.to_string());
        let subtract = format!("SELECT GTID_SUBTRACT({all}, @@global.gtid_executed)");
        let missing = quoted(&format!("+{}", self.query(&subtract).await?.value()));
        self.run([format!("SET GLOBAL gtid_purged = {missing}")]).await
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn baseline_of_each_release_keeps_every_field() {
        sempre_test_support::released::assert_state_file::<super::Baseline>(
            "f1aa77d5",
            "binlog-baseline",
        );
    }
}
