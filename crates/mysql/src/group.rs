//! The group topology: code shared by Galera (MariaDB) and Group Replication (MySQL).
//!
//! All traffic between members is encrypted, and requires a certificate from the cluster's CA.

pub(crate) mod galera;
pub(crate) mod group_replication;
pub(crate) mod lineage;
mod watch;

pub use watch::GroupWatch;
pub(crate) use watch::{GroupStatus, Stall};

use crate::{Flavour, Instance, Result, Session};
use sempre_model::{Generation, host_port};
use std::collections::BTreeMap;

/// The lock timeout for making a server read-only, in seconds. That change waits for running
/// statements, and all later statements wait for it.
const LOCK_TIMEOUT_S: u32 = 3;

/// The addresses of a group member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The member's name.
    pub name: String,
    /// Its address on a working network.
    pub host: String,
    /// Its addresses on all networks.
    pub hosts: Vec<String>,
    /// Its database port.
    pub port: u16,
    /// Its agent's port. Galera uses the ports that follow.
    pub agent_port: u16,
}

impl Peer {
    /// The address with a port at this offset from the agent's port.
    pub(crate) fn at_port_offset(&self, distance: u16) -> String {
        host_port::join(&self.host, self.agent_port.saturating_add(distance))
    }

    /// The address of the database.
    pub(crate) fn database(&self) -> String {
        host_port::join(&self.host, self.port)
    }
}

/// The input for the option file of a group member.
#[derive(Clone, Debug)]
pub struct GroupSettings {
    /// The cluster's identity.
    pub cluster: String,
    /// The generation in which the group was formed.
    pub formed: Generation,
    /// This member.
    pub me: Peer,
    /// The members to connect to.
    pub others: Vec<Peer>,
    /// The preferred donors for a state transfer.
    pub donors: Vec<String>,
    /// The password of the agent's account, for state transfers.
    pub password: String,
    /// The cluster's parameters.
    pub parameters: BTreeMap<String, String>,
}

impl Instance {
    /// Writes the option file of a group member.
    pub fn write_group_config(&self, settings: &GroupSettings) -> Result<()> {
        let text = match self.flavour() {
            Flavour::Mariadb => self.galera_config(settings)?,
            Flavour::Mysql => self.group_replication_config(settings),
        };
        self.replace_config(&text)
    }
}

impl Session {
    /// Sets a short lock timeout for this session. Some commits never finish: see
    /// [`GroupView::stuck`](sempre_model::GroupView).
    pub async fn wait_briefly(&mut self) -> Result<()> {
        self.run([format!("SET SESSION lock_wait_timeout = {LOCK_TIMEOUT_S}")]).await
    }

    /// Applies everything that the group has committed so far, so that the next primary has every
    /// acknowledged transaction. Consumes the session, because each further statement would
    /// synchronize with the group again.
    pub async fn catch_up(mut self) -> Result<()> {
        let before = match self.flavour {
            Flavour::Mariadb => "SET SESSION wsrep_sync_wait = 1",
            Flavour::Mysql => "SET SESSION group_replication_consistency = 'BEFORE'",
        };
        self.run([before, "START TRANSACTION READ ONLY"]).await
    }

    /// Makes the server read-only. Clients that do not finish promptly are disconnected.
    pub async fn close_in_group(&mut self) -> Result<()> {
        self.wait_briefly().await?;
        let Err(error) = self.open_in_group(false).await else { return Ok(()) };
        tracing::warn!(%error, "could not set read-only mode; disconnecting clients");
        self.disconnect_clients().await?;
        self.open_in_group(false).await
    }

    /// Makes this group member writable (`open`) or read-only.
    pub async fn open_in_group(&mut self, open: bool) -> Result<()> {
        match (self.flavour, open) {
            (Flavour::Mariadb, _) => {
                self.run([format!("SET GLOBAL read_only = {}", i32::from(!open))]).await
            }
            (Flavour::Mysql, true) => {
                self.run(["SET GLOBAL read_only = 0", "SET GLOBAL offline_mode = 0"]).await
            }
            (Flavour::Mysql, false) => {
                self.run(["SET GLOBAL super_read_only = 1", "SET GLOBAL offline_mode = 0"]).await
            }
        }
    }
}
