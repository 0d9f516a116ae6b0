//! The commands that pair two sites and change their roles.

use super::{
    LogPosition, OtherSite, Pair, SharedSettings, SiteDescription, Source, Takeover,
    UnmanagedServer,
};
use crate::{
    ClusterState, FeatureLevel, Generation, Member, MemberId, Phase, SyncSet, Topology,
    backup::BackupChange,
    cluster_state::{Cause, HistoryEntry, JoinToken, TOKENS_MAX},
    command::{Change, Refusal, Rejected},
    major_upgrade::UpgradeChange,
    refusal::{refused, refused_as, stale},
    rotation::RotationChange,
};
use serde::{Deserialize, Serialize};

/// A site failover skips this many generations. The old site may go on to replace primaries while
/// it is cut off, and its timelines must not get the numbers of the new site's timelines.
pub const FAILOVER_GENERATIONS: u64 = 100;
/// The number of characters of the token's hash that identify a pair.
const PAIR_ID_LEN: usize = 16;
/// A removal skips this many epochs. The removed site may still take over in the next one, and yield
/// in the one after. The number is even, so that the site owns the new epoch.
const REMOVAL_EPOCHS: u64 = 4;
/// The number of removed sites that the cluster remembers.
const REMOVALS_MAX: usize = 32;

/// A change of the relation to the other site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SiteChange {
    /// Adds a site token.
    IssueToken(JoinToken),
    /// Accepts a new cluster as the standby site.
    Pair {
        /// SHA-256 of the site token's secret.
        token_hash: String,
        /// The name of the new cluster.
        name: String,
        /// Its first member.
        member: Member,
    },
    /// Makes a new cluster the standby site of another.
    BeginStandby {
        /// The ID of the pair.
        id: String,
        /// The primary site.
        other: SiteDescription,
        /// The primary site is a single server that sempre does not manage.
        unmanaged: Option<UnmanagedServer>,
    },
    /// Stores the other site's members, and its settings if it is the primary site.
    Describe(SiteDescription),
    /// Follows a new primary of the other site. Every member then compares its log with it.
    Follow {
        /// The epoch of that primary.
        epoch: u64,
        /// The other site's history entry for that primary.
        entry: HistoryEntry,
    },
    /// Names the standby leader.
    ChooseLeader {
        /// The leader that is replaced.
        expect: Option<MemberId>,
        /// The new leader.
        leader: MemberId,
    },
    /// Records whether a site switchover to this site is requested.
    ExpectSwitchover(bool),
    /// Gives the next epoch to the other site, which has received the whole log.
    Release {
        /// The generation of the primary that has stopped.
        expect: Generation,
        /// The end of its log.
        end: LogPosition,
    },
    /// Makes this site the primary site of the next epoch.
    TakeOver {
        /// The epoch that ends.
        expect: u64,
        /// The other site has released the epoch.
        planned: bool,
        /// The newest known generation of the other site.
        other_generation: Generation,
        /// The log that the new primary must have.
        takeover: Takeover,
        /// When the other site was last known to serve, Unix ms.
        served_until_unix_ms: u64,
    },
    /// Becomes the standby site, because the other site has begun a later epoch.
    Yield {
        /// The other site's epoch.
        epoch: u64,
        /// The generation in which that epoch began.
        began: Generation,
    },
    /// Forgets the standby site.
    Remove,
    /// Forgets the standby site, and begins an epoch that outranks it in repositories and routers.
    RemoveAndFence {
        /// The proof that the removed site gets when it asks.
        proof: String,
    },
    /// Records that the other site has removed this one.
    MarkRemoved,
}

impl From<SiteChange> for Change {
    fn from(change: SiteChange) -> Self {
        Change::Site(Box::new(change))
    }
}

impl ClusterState {
    /// Refuses a change that would let the two sites differ, or that needs a primary.
    pub(crate) fn check_sites(&self, change: &Change) -> Result<(), Rejected> {
        let Some(pair) = self.pair() else { return Ok(()) };
        let other = &pair.other.name;
        let standby = |advice: &str| match self.is_standby_site() {
            true => Err(refused(format!("this cluster is the standby site of {other}; {advice}"))),
            false => Ok(()),
        };
        match change {
            Change::Rotation(_) | Change::Upgrade(_) if pair.unmanaged.is_some() => {
                Err(refused("the cluster follows an unmanaged server; end the migration first"))
            }
            Change::Rotation(_) | Change::Upgrade(_)
                if self.feature_level < FeatureLevel::PAIRED_OPERATIONS =>
            {
                Err(refused(format!(
                    "the cluster is paired with the site {other}; upgrade sempre on every member first"
                )))
            }
            Change::Rotation(change) if matches!(**change, RotationChange::Begin { .. }) => {
                standby("rotate the secrets of both sites there")
            }
            Change::Upgrade(UpgradeChange::Begin { .. } | UpgradeChange::Commit { .. }) => {
                standby("upgrade both sites there")
            }
            Change::BeginFailover { .. } | Change::RequestSwitchover(_) => {
                standby("use `sempre site switchover` or `sempre site failover`")
            }
            Change::SetParameters { .. } | Change::SetHba { .. } if pair.unmanaged.is_none() => {
                standby("it copies the database's settings, so change them there")
            }
            Change::SetMaintenance(true) => standby("its agents can be stopped at any time"),
            Change::Backup(change) if matches!(**change, BackupChange::InPlace(_)) => {
                standby("restore the cluster there")
            }
            Change::Backup(change)
                if matches!(**change, BackupChange::Order { .. } | BackupChange::Drill { .. }) =>
            {
                standby("the database is backed up there")
            }
            _ => Ok(()),
        }
    }

    /// The standby leader is seeded from a repository if it can be, which spares the network between
    /// the sites.
    pub(crate) fn prefer_repository(&mut self, member: &MemberId) {
        let mut repositories = self.backups.repositories.iter();
        if self.standby_leader() == Some(member)
            && let Some((name, _)) = repositories.find(|(_, known)| known.is_reached_by(member))
        {
            self.backups.fills.entry(member.clone()).or_insert_with(|| name.clone());
        }
    }

    /// Completes a takeover, because the first primary serves. An unmanaged server cannot follow it.
    pub(crate) fn end_takeover(&mut self) {
        self.sites.pair.take_if(|pair| pair.unmanaged.is_some());
        if let Some(pair) = &mut self.sites.pair {
            pair.takeover = None;
        }
    }

    /// Refuses a site token or a pair if the cluster cannot have a standby site now.
    pub fn check_pairing(&self) -> Result<(), Rejected> {
        if let Some(pair) = self.pair() {
            let other = &pair.other.name;
            return Err(refused(format!("the cluster is already paired with the site {other}")));
        }
        let reasons = [
            (
                self.is_ndb(),
                "an NDB Cluster cannot have a standby site; keep a repository at the other site instead",
            ),
            (
                self.topology() != Topology::Standbys,
                "only a cluster of one primary with standbys can have a standby site",
            ),
            (self.phase != Phase::Serving, "the cluster has no serving primary"),
        ];
        reasons.iter().find(|(holds, _)| *holds).map_or(Ok(()), |(_, why)| Err(refused(*why)))
    }

    /// Refuses a site token that is unknown, used or expired.
    pub fn check_site_token(&self, hash: &str, at: u64) -> Result<(), Rejected> {
        match self.sites.tokens.iter().find(|t| t.hash == hash && t.expires_unix_ms > at) {
            None => {
                Err(refused_as(Refusal::TokenUnknown, "this site token is unknown or has expired"))
            }
            Some(JoinToken { used_by: Some(by), .. }) => Err(refused_as(
                Refusal::TokenUsed,
                format!("this site token was already used by {by}"),
            )),
            Some(_) => Ok(()),
        }
    }

    /// Applies a change. Returns the text of its event.
    pub(crate) fn change_sites(
        &mut self,
        at: u64,
        change: &SiteChange,
    ) -> Result<Option<String>, Rejected> {
        match change {
            SiteChange::IssueToken(token) => {
                self.check_pairing()?;
                self.sites.tokens.retain(|token| token.expires_unix_ms > at);
                if self.sites.tokens.len() >= TOKENS_MAX {
                    let why = format!("the cluster already has {TOKENS_MAX} unexpired site tokens");
                    return Err(refused_as(Refusal::TooManyTokens, why));
                }
                self.sites.tokens.push(token.clone());
                Ok(Some("site token issued".into()))
            }
            SiteChange::Pair { token_hash, name, member } => {
                self.accept_standby(at, token_hash, name, member).map(Some)
            }
            SiteChange::BeginStandby { id, other, unmanaged } => {
                if self.phase != Phase::Forming {
                    return Err(stale("the cluster already has data"));
                }
                (self.phase, self.sites.epoch) = (Phase::Following, other.epoch);
                let owns_odd = other.epoch % 2 == 0;
                self.sites.pair = Some(Pair {
                    id: id.clone(),
                    owns_odd,
                    unmanaged: *unmanaged,
                    ..Pair::default()
                });
                self.describe_other(other)?;
                let SharedSettings { parameters, hba } = other.settings.clone();
                (self.parameters, self.hba) = (parameters, hba);
                Ok(Some(format!("this cluster is the standby site of {}", other.name)))
            }
            SiteChange::Describe(other) => {
                if !self.is_changed_by(other) {
                    return Err(stale("the other site's description is known"));
                }
                if self.remote_members().any(|member| !other.members.contains_key(&member.name)) {
                    self.expose_rotation();
                }
                self.describe_other(other)?;
                let rotated = self.follow_rotation(other.rotation.as_deref());
                Ok(self.follow_upgrade(other).or(rotated))
            }
            SiteChange::Follow { epoch, entry } => self.follow(*epoch, entry).map(Some),
            SiteChange::ChooseLeader { expect, leader } => {
                self.known(leader)?;
                let pair = self.standby_pair()?;
                if pair.leader != *expect {
                    return Err(stale("the standby leader was changed concurrently"));
                }
                pair.leader = Some(leader.clone());
                Ok(Some(format!("{leader} is the standby leader")))
            }
            SiteChange::ExpectSwitchover(expects) => {
                self.standby_pair()?.expects_switchover = *expects;
                Ok(None)
            }
            SiteChange::Release { expect, end } => self.release(*expect, *end).map(Some),
            SiteChange::TakeOver {
                expect,
                planned,
                other_generation,
                takeover,
                served_until_unix_ms,
            } => {
                if self.sites.epoch != *expect {
                    return Err(stale(format!("the site epoch is {}", self.sites.epoch)));
                }
                let times = (at, *served_until_unix_ms);
                self.take_over(*planned, *other_generation, takeover, times).map(Some)
            }
            SiteChange::Yield { epoch, began } => self.yield_to(*epoch, *began).map(Some),
            SiteChange::RemoveAndFence { proof } => {
                let text = self.change_sites(at, &SiteChange::Remove)?;
                self.sites.epoch += REMOVAL_EPOCHS;
                self.sites.removals.insert(0, proof.clone());
                self.sites.removals.truncate(REMOVALS_MAX);
                Ok(text)
            }
            SiteChange::MarkRemoved => {
                let pair = self.standby_pair()?;
                pair.removed = true;
                Ok(Some(format!("{} has removed this site; its databases stop", pair.other.name)))
            }
            SiteChange::Remove => {
                if self.phase != Phase::Serving {
                    return Err(refused("only a serving primary site can remove the other site"));
                }
                if self
                    .switchover
                    .as_ref()
                    .and_then(|s| s.to.as_ref())
                    .is_some_and(|to| self.is_remote(to))
                {
                    self.switchover = None;
                }
                let pair = self.sites.pair.take().ok_or_else(unpaired)?;
                if let Some(rotation) = &mut self.rotations.current {
                    rotation.pair = None;
                }
                self.expose_rotation();
                if let Some(upgrade) = &mut self.upgrades.last {
                    upgrade.pair = None;
                }
                Ok(Some(format!("the site {} was removed", pair.other.name)))
            }
        }
    }

    fn standby_pair(&mut self) -> Result<&mut Pair, Rejected> {
        let is_standby = self.is_standby_site();
        let pair = self.sites.pair.as_mut().filter(|_| is_standby);
        pair.ok_or_else(|| stale("this cluster is not a standby site"))
    }

    fn accept_standby(
        &mut self,
        at: u64,
        token_hash: &str,
        name: &str,
        member: &Member,
    ) -> Result<String, Rejected> {
        self.check_site_token(token_hash, at)?;
        self.check_pairing()?;
        if self.cluster.as_ref().is_some_and(|cluster| cluster.name == name) {
            return Err(refused(format!(
                "both sites would have the name `{name}`; choose another with `--cluster`"
            )));
        }
        if self.members.contains_key(&member.name) {
            let why = format!("the primary site has a member `{}` too", member.name);
            return Err(refused_as(Refusal::MemberExists, why));
        }
        for token in self.sites.tokens.iter_mut().filter(|token| token.hash == token_hash) {
            token.used_by = Some(member.name.clone());
        }
        self.sites.epoch = self.sites.epoch.max(1);
        let members = [(member.name.clone(), member.clone())].into();
        self.sites.pair = Some(Pair {
            id: token_hash.chars().take(PAIR_ID_LEN).collect(),
            owns_odd: self.sites.epoch % 2 == 1,
            other: OtherSite { name: name.to_owned(), members, version: 0 },
            epoch_began: self.generation,
            ..Pair::default()
        });
        Ok(format!("{name} is the standby site"))
    }

    fn describe_other(&mut self, other: &SiteDescription) -> Result<(), Rejected> {
        if self.copies_settings_of(other) {
            self.parameters = other.settings.parameters.clone();
            self.hba = other.settings.hba.clone();
        }
        let mut members = other.members.clone();
        members.retain(|name, _| !self.members.contains_key(name));
        self.sites.pair.as_mut().ok_or_else(unpaired)?.other =
            OtherSite { name: other.name.clone(), members, version: other.version };
        Ok(())
    }

    fn follow(&mut self, epoch: u64, entry: &HistoryEntry) -> Result<String, Rejected> {
        let is_current = epoch == self.sites.epoch && self.is_remote(&entry.primary);
        let pair = self.standby_pair()?;
        if !is_current || pair.source.as_ref().is_some_and(|s| s.generation >= entry.generation) {
            return Err(stale("the other site has another primary"));
        }
        pair.source = Some(Source { primary: entry.primary.clone(), generation: entry.generation });
        pair.released_at = None;
        let text = format!("following {} at the site {}", entry.primary, pair.other.name);
        self.generation = self.generation.next().max(entry.generation);
        self.push_history(entry.clone());
        Ok(text)
    }

    fn release(&mut self, expect: Generation, end: LogPosition) -> Result<String, Rejected> {
        let to_other = matches!(&self.phase, Phase::HandingOver { to, .. } if self.is_remote(to));
        if self.generation != expect || !to_other {
            return Err(stale("the site switchover was aborted"));
        }
        let (epoch, at) = (self.sites.epoch + 1, self.position_text(end.timeline, end.lsn));
        let pair = self.become_standby(epoch)?;
        pair.released_at = Some(end);
        Ok(format!("site epoch {epoch}: handed over to {} at {at}", pair.other.name))
    }

    fn yield_to(&mut self, epoch: u64, began: Generation) -> Result<String, Rejected> {
        if epoch <= self.sites.epoch || self.pair().is_none_or(|pair| pair.owns(epoch)) {
            return Err(stale(format!("the site epoch is {}", self.sites.epoch)));
        }
        // Timelines with the same number cannot be told apart, so their logs cannot be compared.
        let is_ambiguous = !self.is_standby_site() && self.generation >= began;
        let other = self.become_standby(epoch)?.other.name.clone();
        let mut text =
            format!("site epoch {epoch}: {other} took over; this site becomes its standby");
        if is_ambiguous {
            let names: Vec<_> = self.data_members().map(|member| member.name.clone()).collect();
            self.reinits.extend(names.into_iter().map(|name| (name, self.version + 1)));
            text.push_str(
                ", and is cloned again because both sites have used the same generations",
            );
        }
        Ok(text)
    }

    /// Ends the lease of the primary, and everything that depends on a primary.
    fn become_standby(&mut self, epoch: u64) -> Result<&mut Pair, Rejected> {
        self.sites.epoch = epoch;
        self.generation = self.generation.next();
        (self.phase, self.primary, self.switchover) = (Phase::Following, None, None);
        (self.sync, self.sync_wanted) = (SyncSet::default(), SyncSet::default());
        (self.hold, self.backups.in_place) = (None, None);
        if let Some(maintenance) = self.maintenance.take() {
            self.paused = maintenance.was_paused;
        }
        let pair = self.sites.pair.as_mut().ok_or_else(unpaired)?;
        let (id, other) = (std::mem::take(&mut pair.id), std::mem::take(&mut pair.other));
        *pair = Pair { id, other, owns_odd: pair.owns_odd, ..Pair::default() };
        Ok(pair)
    }

    fn take_over(
        &mut self,
        planned: bool,
        other_generation: Generation,
        takeover: &Takeover,
        (at, served_until_unix_ms): (u64, u64),
    ) -> Result<String, Rejected> {
        let step = if planned { 1 } else { FAILOVER_GENERATIONS };
        let generation = Generation(self.generation.max(other_generation).0 + step);
        let position = self.position_text(takeover.position.timeline, takeover.position.lsn);
        let pair = self.standby_pair()?;
        if pair.removed {
            return Err(refused(format!("{} has removed this site", pair.other.name)));
        }
        // A name of the other site makes the promotion wait for the leases of this site's voters.
        let from = pair.source.take().map(|source| source.primary);
        let from = from.or_else(|| pair.other.members.keys().next().cloned());
        let target = pair.leader.take().filter(|_| planned);
        (pair.expects_switchover, pair.released_at) = (false, None);
        (pair.epoch_began, pair.takeover) = (generation, Some(takeover.clone()));
        let (cause, why) = match planned {
            true => (Cause::Switchover, format!("the site {} handed over", pair.other.name)),
            false => (Cause::SiteFailover, format!("an operator gave up {}", pair.other.name)),
        };
        self.sites.epoch += 1;
        self.generation = generation;
        let text = format!("site epoch {}: {why} at {position}", self.sites.epoch);
        self.phase = Phase::Fencing {
            from,
            cause,
            target,
            allow_data_loss: false,
            began_unix_ms: at,
            served_until_unix_ms,
            evidence: vec![text.clone()],
        };
        Ok(text)
    }
}

fn unpaired() -> Rejected {
    refused("the cluster is not paired with another site")
}
