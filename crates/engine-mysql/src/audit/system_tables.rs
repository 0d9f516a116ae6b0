//! Finds the system tables that MariaDB cannot read. They use Aria, which a scrub leaves out.

use anyhow::Result;
use sempre_engine::short_list;
use sempre_model::{Condition, MemberId, Warning};
use sempre_mysql::{Error, Flavour, Session, identifier};
use std::time::{Duration, Instant};

/// The pause between two checks. Each takes a query for every table.
const PAUSE: Duration = Duration::from_secs(10);
/// The errors for a file that is missing, has a wrong format or checksum, or is marked as crashed.
const DAMAGE: [u16; 13] = [29, 126, 127, 130, 134, 144, 145, 1017, 1030, 1033, 1034, 1194, 1195];
/// The errors that the other tables would repeat: Galera refuses queries, or a lock is held.
const POSTPONING: [u16; 2] = [1047, 1205];

/// The state that is kept between two audits.
#[derive(Default)]
pub(crate) struct SystemTableAuditor {
    checked: Option<Instant>,
    warning: Option<Warning>,
}

impl SystemTableAuditor {
    /// The warning of the last complete check.
    pub(crate) async fn audit(
        &mut self,
        me: &MemberId,
        session: &mut Session,
    ) -> Result<Option<Warning>> {
        if session.flavour() == Flavour::Mariadb
            && self.checked.is_none_or(|at| at.elapsed() >= PAUSE)
        {
            self.checked = Some(Instant::now());
            match check(me, session).await {
                Err(Error::Server { .. }) => {}
                found => self.warning = found?,
            }
        }
        Ok(self.warning.clone())
    }
}

/// Reads a row of each table. `CHECK TABLE` would find more, but it blocks writes.
async fn check(me: &MemberId, session: &mut Session) -> Result<Option<Warning>, Error> {
    let tables = session.query("SHOW FULL TABLES FROM mysql WHERE Table_type <> 'VIEW'").await?;
    let (mut damaged, mut cause) = (Vec::new(), None);
    for name in tables.rows.into_iter().filter_map(|row| row.into_iter().next().flatten()) {
        let read = format!("SELECT 1 FROM mysql.{} LIMIT 1", identifier(&name));
        match session.query(&read).await {
            Err(error @ Error::Server { code, .. }) if DAMAGE.contains(&code) => {
                damaged.push(format!("mysql.{name}"));
                cause.get_or_insert(error);
            }
            Err(Error::Server { code, .. }) if !POSTPONING.contains(&code) => {}
            other => drop(other?),
        }
    }
    Ok(cause.map(|cause| {
        Condition::DamagedSystemTables.of(me).warning(
            format!("{me} cannot read its system tables: {}", short_list(&damaged)),
            cause.to_string(),
            format!(
                "If another member has intact tables, make it the primary and run `sempre reinit \
                 {me}`. Otherwise run `REPAIR LOCAL TABLE`, which can lose rows."
            ),
        )
    }))
}
