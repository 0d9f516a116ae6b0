//! The routing table, which tells a router where to send clients. The agent builds it, and a
//! standalone router fetches it.

use sempre_model::{Generation, MemberId, Policy};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, time::Duration};

/// A member's database as a routing target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    /// The member.
    pub member: MemberId,
    /// Addresses or host names in order of preference, working network paths first.
    pub hosts: Vec<String>,
    /// The database's port.
    pub port: u16,
    /// The port of the member's REST API on the same hosts, where a standalone router verifies the
    /// member. Without it, only the members in that router's configuration can be verified.
    pub rest_port: Option<u16>,
}

/// A standby that may serve read-only clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standby {
    /// The standby's database.
    pub target: Target,
    /// Replay lag behind the primary, in bytes.
    pub lag_bytes: u64,
    /// The standby streams the history of this table's primary, so their positions are comparable.
    /// Read/write split uses only such standbys.
    pub follows: bool,
}

/// The policy settings that apply to routing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// Maximum number of connections held while no server is available.
    pub hold_max: usize,
    /// Maximum time that a connection is held, in milliseconds.
    pub hold_timeout_ms: u64,
    /// Maximum lag, in bytes, of a standby that receives read-only clients.
    pub max_lag_bytes: u64,
    /// Route read-only clients to the primary when no standby is eligible.
    pub read_only_fallback: bool,
    /// Offer TLS to clients. The databases always support TLS, because replication is encrypted.
    /// Without this setting, a client's TLS request is answered with `N` (ADR 10).
    pub client_tls: bool,
    /// Offer TLS to clients where the router can terminate it.
    pub route_tls: bool,
    /// The databases use the administrator's certificate, which clients expect.
    pub database_tls: bool,
    /// The silence after which a network path is dead, in milliseconds.
    pub path_detect_ms: u64,
    /// The silence after which a member is unreachable, in milliseconds. 0 from a member that has no
    /// barrier for replays.
    #[serde(default)]
    pub detect_ms: u64,
}

impl Limits {
    /// The longest time for which a new primary holds other clients for the replays.
    pub fn barrier(&self) -> Duration {
        Duration::from_millis(self.detect_ms)
    }
}

impl From<&Policy> for Limits {
    fn from(policy: &Policy) -> Self {
        Self {
            hold_max: policy.route_hold_max,
            hold_timeout_ms: policy.route_hold_timeout_ms,
            max_lag_bytes: policy.route_max_lag_bytes,
            read_only_fallback: policy.route_read_only_fallback,
            client_tls: policy.client_tls,
            route_tls: policy.route_tls,
            database_tls: false,
            path_detect_ms: policy.path_detect_ms,
            detect_ms: policy.detect_ms,
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self::from(&Policy::default())
    }
}

/// A snapshot of the routing targets.
///
/// A source that has lost contact publishes nothing new. Open sessions then stay open, and new ones
/// are admitted only where the verifier confirms the primary. Sessions are terminated only on
/// explicit information: [`Table::cut_below`], [`Table::primary_stopped`], [`Table::lost`],
/// [`Table::dead_hosts`], or the promotion of a standby.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Table {
    /// Increases with each table from the same source.
    pub version: u64,
    /// The latest generation known to the source.
    pub generation: Generation,
    /// The primary of `generation`, only while it is running and accepts clients.
    pub primary: Option<Target>,
    /// The primary of `generation` is known to have stopped, and is not merely unreachable.
    /// Read-write sessions of this generation are terminated.
    pub primary_stopped: bool,
    /// The primary cannot currently be replaced, and its agent may be stopped. A router admits
    /// clients even if that agent does not respond.
    pub held: bool,
    /// The primary is about to be demoted or restarted. No new session is routed to it. Sessions
    /// that can migrate begin no new transaction there, and leave when they are idle.
    pub draining: bool,
    /// The switchover target, from the request until its promotion. Sessions that can migrate may
    /// log in there in advance, but no client is routed there.
    pub warm: Option<Target>,
    /// The databases form a group, which decides itself which members accept statements.
    pub group: bool,
    /// Of the members of the group, only the primary accepts writes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub one_writer: bool,
    /// The databases are the SQL nodes of an NDB Cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ndb: bool,
    /// Read-write sessions of earlier generations are terminated. The source sets this as soon as
    /// the generation in the cluster state increases, because an older primary can no longer
    /// acknowledge commits.
    pub cut_below: Generation,
    /// The routable standbys, excluding those with the tag `no_route`. The router also skips those
    /// that lag by more than `limits.max_lag_bytes`.
    pub standbys: Vec<Standby>,
    /// Members that are known to be unavailable to read-only clients: failed, removed, or being
    /// rewound. Their read-only sessions are terminated. A member that is only absent from
    /// `standbys`, for example because it lags, keeps its sessions but gets no new ones.
    pub lost: Vec<MemberId>,
    /// Standbys that are about to be restarted. Their sessions leave as those of a draining primary
    /// do.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub restarting: Vec<MemberId>,
    /// Addresses that are currently unreachable from this host while their member is alive.
    /// Connections to them are terminated, so that clients reconnect over another network path
    /// instead of waiting for a TCP timeout. The list is only valid locally and is never sent.
    #[serde(skip)]
    pub dead_hosts: Vec<String>,
    /// The zone of each member that has one.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub zones: BTreeMap<MemberId, String>,
    /// The zone of this router, whose standbys it prefers. It is only valid locally and is never
    /// sent.
    #[serde(skip)]
    pub own_zone: Option<String>,
    /// Why there is no primary, for the client's error message.
    pub why_no_primary: String,
    /// The site epoch. A table of a later epoch replaces every table of an earlier one.
    pub site_epoch: u64,
    /// The source belongs to a standby site, so `primary` is at the other site.
    pub standby_site: bool,
    /// The data members of the other site, which a standalone router polls too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_site: Vec<Target>,
    /// The policy's limits.
    pub limits: Limits,
}

/// The role in which a session uses a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    /// The verified primary.
    Primary,
    /// A standby.
    Standby,
    /// The future primary. The connection is usable only after promotion and verification.
    Warm,
}

/// Why a server connection is terminated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CutReason {
    /// A new generation began.
    Failover {
        /// The new generation.
        generation: Generation,
    },
    /// The primary stopped.
    Stopped,
    /// The standby is unavailable.
    Lost,
    /// The standby became the primary.
    Promoted,
    /// The switchover target did not become the primary.
    Elsewhere,
    /// The connection's address is no longer reachable.
    PathLost,
    /// The router is shutting down.
    Shutdown,
}

impl Table {
    /// Whether this router has a zone, and `member` is not in it.
    pub fn is_remote(&self, member: &MemberId) -> bool {
        self.own_zone.is_some() && self.zones.get(member) != self.own_zone.as_ref()
    }

    /// Whether sessions must leave `member` in `role` when their transactions end.
    pub fn drains(&self, member: &MemberId, role: Role) -> bool {
        match role {
            Role::Primary => self.draining,
            Role::Standby => self.restarting.contains(member),
            Role::Warm => false,
        }
    }

    /// Why this table terminates a connection to `member` in `role` at `generation`, if it does.
    pub fn cuts(&self, member: &MemberId, role: Role, generation: Generation) -> Option<CutReason> {
        match role {
            Role::Primary if generation < self.cut_below => {
                Some(CutReason::Failover { generation: self.cut_below })
            }
            Role::Primary if generation == self.generation && self.primary_stopped => {
                Some(CutReason::Stopped)
            }
            Role::Primary => None,
            Role::Standby if self.lost.contains(member) => Some(CutReason::Lost),
            Role::Standby if self.primary.as_ref().is_some_and(|p| p.member == *member) => {
                Some(CutReason::Promoted)
            }
            Role::Standby => None,
            Role::Warm if self.lost.contains(member) => Some(CutReason::Lost),
            Role::Warm => {
                // Without a target or a primary, the table has no newer information.
                let next = self.warm.as_ref().or(self.primary.as_ref());
                let elsewhere = |other: &Target| other.member != *member;
                (next.is_some_and(elsewhere)).then_some(CutReason::Elsewhere)
            }
        }
    }
}
