//! The messages between two sites.

use super::{LogPosition, SharedRotation, SharedSettings, SharedUpgrade};
use crate::{
    ClusterState, FeatureLevel, Generation, Lsn, Member, MemberId, cluster_state::HistoryEntry,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The state of a site, as one of its members reports it to the other site.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SiteReport {
    /// The ID of the pair.
    pub pair: String,
    /// The site epoch.
    pub epoch: u64,
    /// The version of the site's cluster state.
    pub version: u64,
    /// The site's generation.
    pub generation: Generation,
    /// The reporting member hears a majority of its site.
    pub hears_majority: bool,
    /// The newest version of the other site's cluster state that all live members know.
    pub acknowledged: u64,
    /// How far each member and each archiver has received the primary's log.
    pub positions: BTreeMap<MemberId, Lsn>,
    /// Primary site: the generation in which its epoch began.
    pub epoch_began: Generation,
    /// Primary site: the history entry of its primary, once that has served.
    pub serving: Option<HistoryEntry>,
    /// Primary site: its primary accepts clients.
    pub writable: bool,
    /// Primary site: its primary is about to be demoted.
    pub draining: bool,
    /// Primary site: the target of a site switchover that is requested or in progress.
    pub switchover_to: Option<MemberId>,
    /// The end of the primary's log, or of the log that a standby site has received.
    pub end: Option<LogPosition>,
    /// Standby site: the end of its log when it handed over.
    pub released_at: Option<LogPosition>,
    /// Standby site: its standby leader.
    pub leader: Option<MemberId>,
    /// Standby site: the generation of the primary that it follows.
    pub follows: Generation,
    /// Standby site: the position that it keeps if one member fails.
    pub secured: Option<Lsn>,
    /// Standby site: why it cannot take over in a site switchover.
    pub not_ready: Option<String>,
    /// Primary site: the objects whose contents only its primary has.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unreplicated: Vec<crate::unreplicated::Unreplicated>,
    /// The site has a backup repository. Release 0.2.0 does not report it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub has_repository: Option<bool>,
    /// The reporting site has removed the receiving one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_removed: bool,
    /// The site's feature level. Release 0.2.0 does not report it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub feature_level: Option<FeatureLevel>,
    /// The major version of the site's data. Release 0.2.0 does not report it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub major_version: Option<u32>,
    /// Standby site: why it cannot take part in a major upgrade.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub not_upgradable: Option<String>,
    /// The primary site's version of the running upgrade, and the result of the conversion: on the
    /// primary, or on all members of a standby site. A success is its age in whole seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub conversion: Option<(u64, Result<u64, String>)>,
}

/// What a member knows of the other site.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SiteContact {
    /// The most informative report.
    pub report: SiteReport,
    /// The age of that report, ms.
    pub age_ms: u64,
    /// The age of the newest report in which the other site was writable, ms.
    pub writable_age_ms: Option<u64>,
    /// The age of the first report that clients wait for a switchover, ms.
    pub draining_age_ms: Option<u64>,
    /// The age of the oldest log record that the standby site has not received, ms.
    pub lag_ms: u64,
}

/// The parts of a site's cluster state that the other site stores.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteDescription {
    /// The site epoch.
    pub epoch: u64,
    /// The version of the cluster state.
    pub version: u64,
    /// The name of the cluster.
    pub name: String,
    /// Its members.
    pub members: BTreeMap<MemberId, Member>,
    /// Its database settings.
    pub settings: SharedSettings,
    /// Its part in a rotation of secrets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rotation: Option<Box<SharedRotation>>,
    /// The last major upgrade of its epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<Box<SharedUpgrade>>,
}

impl ClusterState {
    /// The description of this site for the other site.
    pub fn site_description(&self) -> SiteDescription {
        SiteDescription {
            epoch: self.sites.epoch,
            version: self.version,
            name: self.cluster.as_ref().map(|cluster| cluster.name.clone()).unwrap_or_default(),
            members: self.members.clone(),
            settings: self.shared_settings(),
            rotation: self.shared_rotation().map(Box::new),
            upgrade: self.shared_upgrade().map(Box::new),
        }
    }

    /// Whether the other site's description is newer than the stored one, and differs from it.
    pub fn is_changed_by(&self, other: &SiteDescription) -> bool {
        let Some(pair) = self.pair() else { return false };
        let foreign = other.members.iter().filter(|(name, _)| !self.members.contains_key(*name));
        other.version >= pair.other.version
            && (!foreign.eq(&pair.other.members)
                || self.rotation_step(other.rotation.as_deref()).is_some()
                || self.upgrade_step(other).is_some()
                || self.copies_settings_of(other) && other.settings != self.shared_settings())
    }

    pub(super) fn copies_settings_of(&self, other: &SiteDescription) -> bool {
        self.is_standby_site()
            && self.unmanaged_source().is_none()
            && other.epoch == self.sites.epoch
    }
}
