//! The peer calls that find out what another member lacks, and what a clone of it would lack.

use crate::MysqlServer;
use anyhow::Result;
use bytes::Bytes;
use sempre_engine::short_list;
use sempre_model::{MemberId, Topology};
use sempre_mysql::{Flavour, History, ReplicationState, Session, Table};
use sempre_net::{CallError, RpcError};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::time::Duration;

/// Sends a list of tables. The response is [`Lacks`].
pub const LACKS: &str = "mysql/lacks";
/// Asks why the member must not be cloned now.
pub const CLONE_OBSTACLE: &str = "mysql/clone-obstacle";
/// The timeout of both calls. A server with many tables takes long to list them.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of tables in one call. The member reads a row of each.
const TABLES_PER_CALL: usize = 2_000;

/// What a member lacks of the caller's tables.
#[derive(Default, Serialize, Deserialize)]
pub struct Lacks {
    /// The tables that are missing, or empty although the caller has rows.
    pub tables: Vec<Table>,
    /// The empty ones among them that the member has written to. A queue is often empty on one side.
    #[serde(default)]
    pub written: Vec<Table>,
    /// The tables that have rows on the caller, and that the member could not read.
    #[serde(default)]
    pub unreadable: Vec<Table>,
    /// The member's history before it read its tables.
    pub applied: History,
    /// Its history afterwards, including the relay log.
    pub received: History,
    /// Its receiver is connected.
    pub streams: bool,
}

impl Lacks {
    /// Adds a later response about other tables.
    fn append(&mut self, later: Lacks) {
        self.tables.extend(later.tables);
        self.written.extend(later.written);
        self.unreadable.extend(later.unreadable);
        self.received = later.received;
        self.streams &= later.streams;
    }

    /// The tables that the member lacks or may lack.
    pub fn into_unproven(self) -> Vec<Table> {
        [self.tables, self.unreadable].concat()
    }
}

/// Names tables in a message.
pub fn names<'a>(tables: impl IntoIterator<Item = &'a Table>) -> String {
    short_list(&tables.into_iter().map(Table::to_string).collect::<Vec<_>>())
}

/// Why a server with these uncloned tables must not be cloned. MEMORY tables are no reason,
/// because any restart empties them too.
pub fn clone_obstacle(uncloned: &[Table]) -> Option<String> {
    let names = names(uncloned.iter().filter(|table| !table.is_volatile()));
    (!names.is_empty()).then(|| {
        format!(
            "MySQL clones only InnoDB tables, so the copy would lack the rows of {names}; run \
             `ALTER TABLE ... ENGINE = InnoDB` on the primary"
        )
    })
}

impl MysqlServer {
    /// A session that does not queue behind the locks of clients.
    pub(crate) async fn brief_session(&self) -> Result<Session> {
        let mut session = self.session().await?;
        session.run(["SET SESSION lock_wait_timeout = 1"]).await?;
        Ok(session)
    }

    /// Calls [`LACKS`]. Returns `None` if the member cannot tell.
    pub(crate) async fn lacks_of(
        &self,
        member: &MemberId,
        tables: &[Table],
    ) -> Result<Option<Lacks>> {
        let mut parts = tables.chunks(TABLES_PER_CALL);
        let first = serde_json::to_vec(parts.next().unwrap_or_default())?;
        let Some(mut all) = self.ask::<Lacks>(member, LACKS, first).await? else { return Ok(None) };
        for part in parts {
            match self.ask(member, LACKS, serde_json::to_vec(part)?).await? {
                Some(later) => all.append(later),
                None => return Ok(None),
            }
        }
        Ok(Some(all))
    }

    /// Calls [`CLONE_OBSTACLE`].
    pub(crate) async fn clone_obstacle_of(&self, member: &MemberId) -> Result<Option<String>> {
        Ok(self.ask(member, CLONE_OBSTACLE, Vec::new()).await?.flatten())
    }

    /// Returns `None` for an unmanaged server, and for another site whose release lacks the method.
    pub(crate) async fn ask<T: DeserializeOwned>(
        &self,
        member: &MemberId,
        method: &'static str,
        body: Vec<u8>,
    ) -> Result<Option<T>> {
        let record = self.record();
        if record.unmanaged_source().is_some_and(|(source, _)| source.name == *member) {
            return Ok(None);
        }
        match self.peers.call(member, method, body.into(), CALL_TIMEOUT).await {
            // A member refuses the other site every method that it does not know.
            Err(CallError::Answered { error: RpcError::Refused(_), .. })
                if record.is_remote(member) =>
            {
                Ok(None)
            }
            answer => Ok(Some(serde_json::from_slice(&answer?)?)),
        }
    }

    /// Answers [`LACKS`] and [`CLONE_OBSTACLE`].
    pub(crate) async fn serve_lacks(&self, method: &str, body: &[u8]) -> Result<Bytes> {
        let mut session = self.brief_session().await?;
        let answer = match method {
            LACKS => serde_json::to_vec(&self.lacks(&mut session, body).await?)?,
            _ => serde_json::to_vec(&self.clone_obstacle(&mut session).await?)?,
        };
        session.close().await;
        Ok(answer.into())
    }

    async fn lacks(&self, session: &mut Session, tables: &[u8]) -> Result<Lacks> {
        let applied = session.committed().await?;
        let (tables, unreadable) = session.lacking(serde_json::from_slice(tables)?).await?;
        let written = session.written(&tables).await?;
        if self.record().topology() == Topology::Group {
            let received = session.history().await?;
            return Ok(Lacks { tables, written, unreadable, applied, received, streams: false });
        }
        let streams = session.link().await? == ReplicationState::Streams;
        let received = session.with_relay_log().await?;
        Ok(Lacks { tables, written, unreadable, applied, received, streams })
    }

    async fn clone_obstacle(&self, session: &mut Session) -> Result<Option<String>> {
        let is_standby = self.record().topology() == Topology::Standbys && !self.runs_primary();
        if is_standby && self.instance.has_errant_transactions(session).await? {
            return Ok(Some("it waits for its own repair".into()));
        }
        if session.flavour() == Flavour::Mariadb {
            return Ok(None);
        }
        if let Some(sessions) = self.check_load(session).await? {
            return Ok(Some(format!(
                "a dump is being loaded without the binary log; the clone waits for the sessions {sessions}"
            )));
        }
        Ok(clone_obstacle(&session.uncloned_tables().await?))
    }

    /// Returns the sessions that may be loading a dump with GTIDs. After such a load, the standbys
    /// reconnect. The server refuses them because they lack those GTIDs, and they are cloned.
    pub(crate) async fn check_load(&self, session: &mut Session) -> Result<Option<String>> {
        let mut load = self.load.lock().await;
        if session.flavour() != Flavour::Mysql || !self.runs_primary() {
            *load = Default::default();
            return Ok(None);
        }
        if load.check(session).await? {
            session.reconnect_members().await?;
            let text = "a dump was loaded without the binary log; every standby is cloned again";
            session.repairs().report("unlogged-load", text.into());
        }
        // A full disk must not hide the other findings. An outdated file only refuses backups.
        if let Err(error) = load.publish(&self.instance.layout) {
            tracing::debug!(%error, "could not publish the state of dump loads");
        }
        Ok(load.sessions())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_of_release_0_4_0_keep_every_field() {
        sempre_test_support::released::assert_state_file::<Vec<Lacks>>("d69220ca", "mysql-lacks");
    }
}
