//! The names and bodies of the calls between members. They are part of the peer protocol, which
//! members of 0.4.0 speak too.

pub mod certificate;
pub mod level;
mod receipt;
pub mod transport;

use sempre_model::{
    Engine, FeatureLevel, Member, NodeId, cluster_state::Cluster, site::SiteDescription,
};
use serde::{Deserialize, Serialize};

/// Prefix of the consensus calls.
pub const RAFT: &str = "raft/";
/// Asks for the highest feature level that a member supports. It is answered while the agent starts.
pub const FEATURE_LEVEL: &str = "feature-level";
/// Asks whether a member holds the lease of a generation and accepts clients.
pub const VERIFY: &str = "verify";
/// Like [`VERIFY`], without a wait for the replays.
pub const VERIFY_REPLAY: &str = "replay/verify";
/// Declares that a member's router has transactions to replay, or has finished.
pub const DECLARE: &str = "replay/declare";
/// Asks whether a replay came before all other work.
pub const CONFIRM: &str = "replay/confirm";
/// A member's request for a new certificate.
pub const RENEW: &str = "renew";
/// Requests a new Raft node ID for a member that lost its cluster state. The body is the caller's
/// [`Member`] as configured.
pub const REENTER: &str = "reenter";
/// Asks a member to propose the caller's [`Member`], because the caller knows no Raft leader.
pub const ANNOUNCE: &str = "announce";
/// Asks whether a transaction has committed.
pub const COMMITTED: &str = "mariadb/committed";
/// Asks whether a server process is waiting for synchronous standbys.
pub const WAITING: &str = "postgres/waiting";
/// Asks whether a replay may keep a value of a sequence.
pub const RESERVED: &str = "postgres/reserved";

/// Asks for a member's own counts of replayed transactions since a time.
pub const REPLAYS: &str = "replays";
/// Asks for the engine and the version of the cluster that issued a site token.
pub const SITE_DESCRIBE: &str = "site/describe";
/// Redeems a site token.
pub const SITE_PAIR: &str = "site/pair";
/// The standby site's request for a site switchover.
pub const SITE_SWITCHOVER: &str = "site/switchover";
/// Like [`SITE_SWITCHOVER`], without a wait for transactions.
pub const SITE_FORCED_SWITCHOVER: &str = "site/switchover-forced";
/// Passes the rotation of a backup key on to the other site.
pub const SITE_BACKUP_KEY: &str = "site/backup-key";
/// Asks whether the caller's site was removed.
pub const SITE_REMOVED: &str = "site/removed";
/// Asks for the objects whose contents only this member's server has.
pub const UNREPLICATED: &str = "unreplicated";

/// The request of a cluster that is to become the standby site.
#[derive(Debug, Serialize, Deserialize)]
pub struct PairRequest {
    /// The hash of the token's secret.
    pub secret_hash: String,
    /// The name of the new cluster.
    pub name: String,
    /// Its first member.
    pub member: Member,
    /// The highest feature level that its binary supports.
    pub feature_level: FeatureLevel,
}

/// The answer to [`SITE_DESCRIBE`].
#[derive(Debug, Serialize, Deserialize)]
pub struct PrimarySite {
    /// The name of the cluster.
    pub name: String,
    /// Its database engine.
    pub engine: Engine,
    /// The major version of its database.
    pub major_version: Option<u32>,
}

/// The answer to [`SITE_PAIR`].
#[derive(Debug, Serialize, Deserialize)]
pub struct PairAnswer {
    /// The ID of the pair.
    pub id: String,
    /// The identity and the secrets that the sites share.
    pub cluster: Cluster,
    /// The primary site.
    pub other: SiteDescription,
}

/// The request of a joining node.
#[derive(Debug, Serialize, Deserialize)]
pub struct JoinRequest {
    /// The hash of the token's secret.
    pub secret_hash: String,
    /// The new member. The answer assigns its Raft node ID.
    pub member: Member,
    /// Whether it listens on other addresses than those of `member`.
    #[serde(default)]
    pub is_behind_nat: bool,
    /// The memory of its machine, if it is a data member.
    pub memory_bytes: Option<u64>,
    /// Certificate signing request, PEM.
    pub request: String,
    /// The repository to seed the database from, instead of another member. Empty: the only one.
    pub from_backup: Option<String>,
    /// Its `[parameters]`, which are only checked. The joining node does not know the engine yet.
    #[serde(default)]
    pub parameters: std::collections::BTreeMap<String, String>,
    /// The highest feature level that its binary supports.
    #[serde(default)]
    pub feature_level: FeatureLevel,
}

/// The answer to a [`JoinRequest`].
#[derive(Debug, Serialize, Deserialize)]
pub struct JoinAnswer {
    /// The members for which an NDB Cluster still waits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing_members: Option<String>,
    /// The new member's Raft node ID.
    pub node: NodeId,
    /// The cluster's ID.
    pub cluster_id: String,
    /// The cluster's CA certificate, PEM.
    pub ca_certificate: String,
    /// The new member's certificate, PEM.
    pub certificate: String,
    /// The objects whose contents the new member does not get.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreplicated: Vec<sempre_model::unreplicated::Unreplicated>,
    /// The cluster's database engine.
    #[serde(default)]
    pub engine: Engine,
    /// The cluster's feature level.
    #[serde(default)]
    pub feature_level: FeatureLevel,
}

/// A request to renew a certificate.
#[derive(Debug, Serialize, Deserialize)]
pub struct RenewRequest {
    /// Certificate signing request, PEM.
    pub request: String,
}

/// The answer to [`REENTER`]. The caller is identified by its certificate.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReenterAnswer {
    /// The member's new Raft node ID.
    pub node: NodeId,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn join_messages_of_release_0_4_0_keep_every_field() {
        sempre_test_support::released::assert_state_file::<Vec<JoinRequest>>(
            "d69220ca",
            "join-requests",
        );
        sempre_test_support::released::assert_state_file::<Vec<JoinAnswer>>(
            "d69220ca",
            "join-answers",
        );
    }
}
