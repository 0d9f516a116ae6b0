//! Enforced settings: restores safety-critical variables that an administrator changed at run time.

use crate::{
    Flavour, Result, Rows, Session, quoted, replication::relay_sync::RARELY,
    server::parameters::is_same,
};

/// The settings for both flavours, in MariaDB's spelling.
const ENFORCED: [(&str, &str); 6] = [
    // A statement can have a different effect on a standby.
    ("binlog_format", "ROW"),
    // Acknowledged transactions are on disk.
    ("sync_binlog", "1"),
    ("sync_relay_log", "1"),
    ("innodb_flush_log_at_trx_commit", "1"),
    // A transaction is not visible before a standby has it.
    ("rpl_semi_sync_master_wait_point", "AFTER_SYNC"),
    ("rpl_semi_sync_master_wait_no_slave", "1"),
];
/// Positions count the transactions of one domain, in order.
const ENFORCED_IN_MARIADB: [(&str, &str); 2] = [("gtid_domain_id", "0"), ("gtid_strict_mode", "1")];
/// Positions count transactions, so there must be no gaps.
const ENFORCED_IN_MYSQL: [(&str, &str); 1] = [("binlog_order_commits", "1")];
/// The settings of a Group Replication member. The Galera monitor enforces its own.
const ENFORCED_IN_GROUP: [&str; 4] =
    ["sync_binlog", "sync_relay_log", "innodb_flush_log_at_trx_commit", "binlog_order_commits"];
const SEMI_SYNC_TIMEOUT: &str = "rpl_semi_sync_master_timeout";
const WAITS: &str = "rpl_semi_sync_master_enabled";
pub(crate) const ACKNOWLEDGES: &str = "rpl_semi_sync_slave_enabled";
/// Only MySQL can wait for more than one standby.
const COUNT: &str = "rpl_semi_sync_source_wait_for_replica_count";

impl Flavour {
    /// The time after which commits stop waiting for a standby. It is the maximum, because only the
    /// cluster state may make that decision.
    pub(crate) fn semi_sync_timeout_ms(self) -> u64 {
        match self {
            Flavour::Mariadb => u64::MAX,
            Flavour::Mysql => u32::MAX.into(),
        }
    }
}

fn enforced_settings(flavour: Flavour) -> impl Iterator<Item = (&'static str, &'static str)> {
    let more = match flavour {
        Flavour::Mariadb => &ENFORCED_IN_MARIADB[..],
        Flavour::Mysql => &ENFORCED_IN_MYSQL[..],
    };
    ENFORCED.iter().chain(more).copied()
}

/// The select list that [`Session::restore_enforced`] needs.
pub(crate) fn columns(flavour: Flavour) -> String {
    let names = enforced_settings(flavour).map(|(name, _)| name);
    let names = [ACKNOWLEDGES, SEMI_SYNC_TIMEOUT, WAITS].into_iter().chain(names);
    let mut columns: Vec<_> =
        names.map(|name| format!("@@global.{} AS {name}", flavour.translate(name))).collect();
    if flavour == Flavour::Mysql {
        columns.push(format!("@@global.{COUNT} AS {COUNT}"));
    }
    columns.join(", ")
}

/// The number of standbys that commits wait for, from a row of [`columns`].
pub(crate) fn waits_for(now: &Rows) -> usize {
    match is_same(now.get(WAITS), "1") {
        true => now.get(COUNT).parse().unwrap_or(1),
        false => 0,
    }
}

impl Session {
    /// Restores the settings that differ in `now`, a row of [`columns`].
    pub(crate) async fn restore_enforced(&mut self, now: &Rows) -> Result<()> {
        let may_relax = self.flavour() == Flavour::Mariadb && !is_same(now.get(ACKNOWLEDGES), "ON");
        for (name, due) in enforced_settings(self.flavour()) {
            let is_relaxed = name == "sync_relay_log" && may_relax && now.get(name) == RARELY;
            if !is_relaxed && !is_same(now.get(name), due) {
                self.restore_setting(name, due).await?;
            }
        }
        let timeout_ms = self.flavour().semi_sync_timeout_ms();
        if now.get(SEMI_SYNC_TIMEOUT).parse::<u64>().is_ok_and(|ms| ms < timeout_ms / 2) {
            self.restore_setting(SEMI_SYNC_TIMEOUT, &timeout_ms.to_string()).await?;
        }
        Ok(())
    }

    /// Sets back the durability settings of a member of a group.
    pub async fn set_back_in_group(&mut self) -> Result<()> {
        let (names, due) = match self.flavour() {
            Flavour::Mariadb => (&["binlog_format"][..], "ROW"),
            Flavour::Mysql => (&ENFORCED_IN_GROUP[..], "1"),
        };
        for name in names {
            if !is_same(self.query(&format!("SELECT @@global.{name}")).await?.value(), due) {
                self.restore_setting(name, due).await?;
            }
        }
        Ok(())
    }

    /// Sets a global variable back and reports the repair. `name` is in MariaDB's spelling.
    pub async fn restore_setting(&mut self, name: &'static str, due: &str) -> Result<()> {
        let name = self.translate(name);
        let value = if due.parse::<u64>().is_ok() { due.to_owned() } else { quoted(due) };
        self.run([format!("SET GLOBAL {name} = {value}")]).await?;
        let text = format!("`{name}` was changed and has been set back to {value}");
        self.repairs.report("restore-setting", text);
        Ok(())
    }
}
