//! The state of a major upgrade of the database (ADR 68).
//!
//! An upgrade is a switchover from the primary to itself. While there is no primary, each member
//! builds a data directory of the new version alongside its old one. One command then commits the
//! upgrade for all members. Until then, any other change of primary aborts it.

use crate::{
    ClusterState, Command, Generation, MemberId, Phase, Timeline,
    command::{Change, Rejected},
    refusal::{refused, stale},
    site::UpgradePart,
};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// The major upgrades of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MajorUpgrades {
    /// The last upgrade that began.
    pub last: Option<MajorUpgrade>,
    /// The last upgrade that was committed.
    pub installed: Option<MajorUpgrade>,
    /// The statistics have not been refreshed since that upgrade.
    pub needs_statistics: bool,
}

/// One major upgrade.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MajorUpgrade {
    /// The state version at which it began, which identifies it.
    pub version: u64,
    /// The directory of the new binaries, on every member.
    pub bin_dir: PathBuf,
    /// Their major version.
    pub major: u32,
    /// The primary before and after the upgrade.
    pub primary: MemberId,
    /// The generation in which the data is converted. The new timeline has its number.
    pub generation: Generation,
    /// The state version at which it was committed or aborted.
    pub ended: Option<u64>,
    /// Why it was aborted.
    pub failure: Option<String>,
    /// Its identity at both sites, if the cluster is paired.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pair: Option<UpgradePart>,
}

/// A member's part in an upgrade, from its first change until it has applied the outcome.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conversion {
    /// The version of the upgrade.
    pub version: u64,
    /// When the new data directory was complete and durable, on the member's clock, Unix ms.
    pub ready_unix_ms: Option<u64>,
    /// Why the conversion failed.
    pub failure: Option<String>,
}

/// A change of the major upgrade.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UpgradeChange {
    /// Begins an upgrade with the demotion of the primary.
    Begin {
        /// The generation in which the members were checked.
        expect: Generation,
        /// The directory of the new binaries.
        bin_dir: PathBuf,
        /// Their major version.
        major: u32,
    },
    /// Makes the new version the cluster's.
    Commit {
        /// The version of the upgrade.
        version: u64,
    },
    /// Returns to the old version.
    Abort {
        /// The version of the upgrade.
        version: u64,
        /// The reason.
        why: String,
    },
    /// Reports that the statistics are refreshed.
    Analyzed,
}

impl MajorUpgrades {
    /// The upgrade that is neither committed nor aborted.
    pub fn running(&self) -> Option<&MajorUpgrade> {
        self.last.as_ref().filter(|upgrade| upgrade.ended.is_none())
    }

    /// The first timeline of the installed version. Older timelines belong to an older version.
    pub fn first_timeline(&self) -> Timeline {
        self.installed.as_ref().map_or(Timeline(0), MajorUpgrade::timeline)
    }
}

impl MajorUpgrade {
    /// The timeline on which the new version starts.
    pub fn timeline(&self) -> Timeline {
        Timeline(u32::try_from(self.generation.0).unwrap_or(u32::MAX))
    }
}

impl ClusterState {
    /// Why no major upgrade can begin in this state. It tries the request on a copy of the state.
    pub fn upgrade_refusal(&self) -> Option<String> {
        let (expect, bin_dir) = (self.generation, PathBuf::new());
        let begin = Change::Upgrade(UpgradeChange::Begin { expect, bin_dir, major: 0 });
        let tried = self.clone().apply(&Command { at_unix_ms: 0, change: begin });
        tried.err().map(|refusal| refusal.to_string())
    }

    fn upgrade_obstacle(&self) -> Option<String> {
        let backups = &self.backups;
        let waits_for_archive = backups.repositories.keys().any(|name| self.waits_for(name));
        [
            (self.phase != Phase::Serving, "the cluster has no serving primary"),
            (self.paused || self.hold.is_some(), "the cluster is paused or in maintenance mode"),
            (waits_for_archive, "commits wait for a repository (archive_in_sync_set)"),
        ]
        .into_iter()
        .find_map(|(applies, why)| applies.then(|| why.to_owned()))
    }

    pub(crate) fn change_upgrade(
        &mut self,
        at_unix_ms: u64,
        change: &UpgradeChange,
    ) -> Result<String, Rejected> {
        let running = |version: &u64| self.upgrades.running().filter(|u| u.version == *version);
        let ended = || stale("the upgrade has ended");
        match change {
            UpgradeChange::Begin { expect, bin_dir, major } => {
                if let Some(why) = self.upgrade_obstacle() {
                    return Err(refused(why));
                }
                let primary = self.primary.clone().filter(|_| *expect == self.generation);
                let primary = primary.ok_or_else(|| stale("the primary changed"))?;
                self.phase = Phase::HandingOver { to: primary.clone(), began_unix_ms: at_unix_ms };
                self.upgrades.last = Some(MajorUpgrade {
                    version: self.version + 1,
                    bin_dir: bin_dir.clone(),
                    major: *major,
                    primary,
                    generation: self.generation.next(),
                    ended: None,
                    failure: None,
                    pair: self.pair().map(|_| UpgradePart {
                        epoch: self.sites.epoch,
                        version: self.version + 1,
                    }),
                });
                Ok(format!("upgrade to version {major} started"))
            }
            UpgradeChange::Commit { version } => {
                let upgrade = running(version).cloned().ok_or_else(ended)?;
                Ok(self.commit_upgrade(upgrade))
            }
            UpgradeChange::Abort { version, why } => {
                running(version).ok_or_else(ended)?;
                Ok(self.abort_upgrade(why))
            }
            UpgradeChange::Analyzed => {
                self.upgrades.needs_statistics = false;
                Ok("the statistics are refreshed".into())
            }
        }
    }

    pub(crate) fn commit_upgrade(&mut self, upgrade: MajorUpgrade) -> String {
        let upgrade = MajorUpgrade { ended: Some(self.version + 1), ..upgrade };
        let text = format!("upgrade to version {} committed", upgrade.major);
        if let Some(cluster) = &mut self.cluster {
            cluster.major_version = Some(upgrade.major);
        }
        let (last, installed) = (Some(upgrade.clone()), Some(upgrade));
        self.upgrades = MajorUpgrades { last, installed, needs_statistics: true };
        text
    }

    pub(crate) fn abort_upgrade(&mut self, why: &str) -> String {
        if let Some(upgrade) = &mut self.upgrades.last {
            (upgrade.ended, upgrade.failure) = (Some(self.version + 1), Some(why.to_owned()));
        }
        format!("upgrade aborted, the cluster keeps its version: {why}")
    }

    /// Aborts an upgrade that another change has interrupted. Returns the text of the event.
    pub(crate) fn settle_upgrade(&mut self) -> Option<String> {
        let upgrade = self.upgrades.running()?;
        let is_on_course = match &self.phase {
            Phase::HandingOver { .. } => self.generation.next() == upgrade.generation,
            Phase::Fencing { cause, .. } => {
                self.generation == upgrade.generation
                    && *cause == crate::cluster_state::Cause::Switchover
            }
            Phase::Following => {
                upgrade.pair.as_ref().is_some_and(|it| it.epoch == self.sites.epoch)
            }
            _ => false,
        };
        (!is_on_course || self.backups.in_place.is_some())
            .then(|| self.abort_upgrade("a failover or a restore interrupted it"))
    }
}
