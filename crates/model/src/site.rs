//! Two clusters at two sites, of which one follows the other.
//!
//! The sites share their identity and secrets, and each has its own Raft group. The site epoch
//! orders the periods in which a site is the primary site. One site owns the odd epochs and the
//! other the even ones, so an epoch never has two primary sites. A site never lowers its epoch.

mod change;
mod report;
mod rotation;
mod upgrade;

pub use change::{FAILOVER_GENERATIONS, SiteChange};
pub use report::{SiteContact, SiteDescription, SiteReport};
pub use rotation::{RotationPart, SharedRotation};
pub use upgrade::{SharedUpgrade, UpgradePart};

use crate::{
    ClusterState, Generation, Lsn, Member, MemberId, MemberKind, Phase, Timeline,
    cluster_state::JoinToken,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A position in the log, with its timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogPosition {
    /// The timeline.
    pub timeline: Timeline,
    /// The position on it.
    pub lsn: Lsn,
}

/// A cluster's relation to a second site.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Sites {
    /// The site epoch. It is 0 if the cluster was never paired, and it outlasts a pair.
    pub epoch: u64,
    /// The unexpired site tokens.
    pub tokens: Vec<JoinToken>,
    /// The pair that the cluster belongs to.
    pub pair: Option<Pair>,
    /// The proofs with which the sites that were removed last learn of their removal.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub removals: Vec<String>,
}

/// A pair of sites, as one of them stores it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Pair {
    /// Distinguishes the pair from earlier pairs of the same cluster.
    pub id: String,
    /// This site owns the odd epochs.
    pub owns_odd: bool,
    /// The other site.
    pub other: OtherSite,
    /// The other site is a single server that sempre does not manage. It is the only member there.
    pub unmanaged: Option<UnmanagedServer>,
    /// Primary site: the generation in which its epoch began.
    pub epoch_began: Generation,
    /// Standby site: the standby leader, which replicates from the other site.
    pub leader: Option<MemberId>,
    /// Standby site: the primary that it follows.
    pub source: Option<Source>,
    /// Standby site: a site switchover to it is requested or in progress.
    pub expects_switchover: bool,
    /// Standby site: the end of its log when it handed over, until it follows the new primary.
    pub released_at: Option<LogPosition>,
    /// Primary site: what its first primary must have, until that primary serves.
    pub takeover: Option<Takeover>,
    /// Standby site: the other site has removed it, so it never serves again.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub removed: bool,
}

impl Pair {
    /// Whether this site is the primary site of `epoch`.
    pub fn owns(&self, epoch: u64) -> bool {
        (epoch % 2 == 1) == self.owns_odd
    }
}

/// The other site of a pair.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OtherSite {
    /// The name of its cluster.
    pub name: String,
    /// Its members. No name is also that of a member of this site.
    pub members: BTreeMap<MemberId, Member>,
    /// The version of its cluster state that `members` was copied from.
    pub version: u64,
}

/// How the members connect to a source that sempre does not manage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnmanagedServer {
    /// The server offers TLS, and the members require it.
    pub tls: bool,
}

/// The primary of the other site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    /// The member.
    pub primary: MemberId,
    /// Its generation, in the numbering of its site.
    pub generation: Generation,
}

/// The log that a site must have before it accepts writes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Takeover {
    /// The end of the old primary's log, or the position that a site failover announced.
    pub position: LogPosition,
    /// The member whose position a site failover announced.
    pub reported_by: Option<MemberId>,
}

/// The database settings that a standby site copies from the primary site.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SharedSettings {
    /// The database parameters.
    pub parameters: BTreeMap<String, String>,
    /// The client lines of `pg_hba.conf`.
    pub hba: Vec<String>,
}

impl ClusterState {
    /// The pair of sites that the cluster belongs to.
    pub fn pair(&self) -> Option<&Pair> {
        self.sites.pair.as_ref()
    }

    /// Whether the cluster is the standby site of a pair.
    pub fn is_standby_site(&self) -> bool {
        self.phase == Phase::Following
    }

    /// The standby leader, if the cluster is a standby site.
    pub fn standby_leader(&self) -> Option<&MemberId> {
        self.pair()?.leader.as_ref()
    }

    /// The primary that the members follow. For a standby site, it is at the other site.
    pub fn followed_primary(&self) -> Option<&MemberId> {
        self.primary.as_ref().or_else(|| Some(&self.pair()?.source.as_ref()?.primary))
    }

    /// The server that the cluster follows, if sempre does not manage it.
    pub fn unmanaged_source(&self) -> Option<(&Member, UnmanagedServer)> {
        self.remote_members().next().zip(self.pair()?.unmanaged)
    }

    /// The members of the other site.
    pub fn remote_members(&self) -> impl Iterator<Item = &Member> {
        self.pair().into_iter().flat_map(|pair| pair.other.members.values())
    }

    /// Whether `name` is a member of the other site.
    pub fn is_remote(&self, name: &MemberId) -> bool {
        self.pair().is_some_and(|pair| pair.other.members.contains_key(name))
    }

    /// A member of either site.
    pub fn member_of_any_site(&self, name: &MemberId) -> Option<&Member> {
        self.member(name).or_else(|| self.pair()?.other.members.get(name))
    }

    /// The members of both sites.
    pub fn members_of_all_sites(&self) -> impl Iterator<Item = &Member> {
        self.members.values().chain(self.remote_members())
    }

    /// The members of both sites that have a database.
    pub fn data_members_of_all_sites(&self) -> impl Iterator<Item = &Member> {
        self.members_of_all_sites().filter(|member| member.kind == MemberKind::Data)
    }

    /// The settings that a standby site copies.
    pub fn shared_settings(&self) -> SharedSettings {
        SharedSettings { parameters: self.parameters.clone(), hba: self.hba.clone() }
    }

    /// Whether the cluster is in a steady state, as a primary site or as a standby site.
    pub fn is_settled(&self) -> bool {
        match self.phase {
            Phase::Serving => true,
            Phase::Following => self.pair().is_some_and(|pair| !pair.expects_switchover),
            _ => false,
        }
    }
}
