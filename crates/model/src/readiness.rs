//! A member's measurements of what a takeover needs.

use crate::{ClusterState, Engine, Member, MemberId, Topology};
use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;

/// The distance of Galera's port for group communication from the peer port.
const GALERA_GROUP: u16 = 1;
/// The distances of its ports for state transfers, which listen only during a transfer.
const GALERA_TRANSFERS: RangeInclusive<u16> = 2..=3;

/// A member's report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Readiness {
    /// The ports of other members that this member does not reach.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub closed_ports: Vec<ClosedPort>,
    /// The ports that the standalone routers which poll this member with a token do not reach.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub closed_to_routers: Vec<ClosedPort>,
    /// The same for routers without a token. Any host can send this, so it causes only a warning.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub closed_to_anonymous: Vec<ClosedPort>,
    /// The first few of its programs and libraries that do not load.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unloadable: Vec<Unloadable>,
    /// Its member certificate has expired.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub certificate_has_expired: bool,
    /// Why the administrator's certificate of its database is not valid.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub database_certificate_error: Option<String>,
}

/// A port that accepts no connection, although the agent at the same address does.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClosedPort {
    /// The member that should listen there.
    pub member: MemberId,
    /// Its address.
    pub host: String,
    /// The port.
    pub port: u16,
    /// The port answers on another network.
    #[serde(default)]
    pub has_other_network: bool,
    /// The host name of the standalone router that tried, if it was no member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub router: Option<String>,
}

/// A program or a library that the server could not load.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unloadable {
    /// Its path.
    pub file: String,
    /// The reason.
    pub why: String,
}

/// A port that is to be tried.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Probe {
    /// The member.
    pub member: MemberId,
    /// One of its addresses.
    pub host: String,
    /// The port.
    pub port: u16,
    /// A port of its agent. If that does not answer either, the probe shows nothing.
    pub agent_port: u16,
    /// Nothing listens there most of the time, so a refusal shows that packets arrive.
    pub is_idle: bool,
}

impl ClusterState {
    /// The ports that the group of a member uses besides the database port, and whether each is
    /// [idle](Probe::is_idle). Group Replication uses the database port.
    pub fn group_ports(&self, member: &Member) -> Vec<(u16, bool)> {
        if self.topology() != Topology::Group || self.engine() != Engine::Mariadb {
            return Vec::new();
        }
        let port =
            |distance| (member.ports.peer.saturating_add(distance), distance != GALERA_GROUP);
        [GALERA_GROUP].into_iter().chain(GALERA_TRANSFERS).map(port).collect()
    }
}
