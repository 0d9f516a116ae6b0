//! The rotation of the cluster's secrets.
//!
//! A rotation has three phases. The next one begins when every member has reported the current
//! one as applied, so two members are never more than one phase apart.

use crate::{
    ClusterState, MemberId, Rejected,
    cluster_state::Cluster,
    refusal::{refused, stale},
    site::RotationPart,
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, mem,
};
use utoipa::ToSchema;

/// A secret that can be replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Secret {
    /// The REST token.
    Token,
    /// The password of the agents' database user.
    AdminPassword,
    /// The password with which members replicate.
    ReplicationPassword,
    /// The CA, and with it the key and certificate of every member.
    Ca,
}

impl Secret {
    /// All secrets.
    pub const ALL: [Self; 4] =
        [Self::Token, Self::AdminPassword, Self::ReplicationPassword, Self::Ca];

    /// The name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Token => "token",
            Self::AdminPassword => "admin-password",
            Self::ReplicationPassword => "replication-password",
            Self::Ca => "ca",
        }
    }

    /// The names of these secrets, for a message.
    pub fn list<'a>(secrets: impl IntoIterator<Item = &'a Self>) -> String {
        secrets.into_iter().map(|secret| secret.name()).collect::<Vec<_>>().join(", ")
    }
}

/// The phase of a rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum RotationPhase {
    /// The old secrets are used, and both are accepted.
    Trust,
    /// The new secrets are used, and both are accepted.
    Use,
    /// Only the secrets in use are accepted.
    Drop,
}

/// The values of the rotated secrets that are not in use: first the new ones, then the old ones.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alternates {
    /// The REST token.
    pub token: Option<String>,
    /// The password of the agents' database user.
    pub admin: Option<String>,
    /// The replication password.
    pub replication: Option<String>,
    /// The CA's certificate and key, PEM.
    pub ca: Option<(String, String)>,
}

impl fmt::Debug for Alternates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Alternates(..)")
    }
}

impl Alternates {
    fn secrets(&self) -> BTreeSet<Secret> {
        let Self { token, admin, replication, ca } = self;
        let present = [token.is_some(), admin.is_some(), replication.is_some(), ca.is_some()];
        Secret::ALL.into_iter().zip(present).filter_map(|(s, is)| is.then_some(s)).collect()
    }

    fn swap(&mut self, cluster: &mut Cluster) {
        let (certificate, key) = self.ca.as_mut().map(|(c, k)| (c, k)).unzip();
        for (alternate, used) in [
            (self.token.as_mut(), &mut cluster.secrets.rest),
            (self.admin.as_mut(), &mut cluster.secrets.admin),
            (self.replication.as_mut(), &mut cluster.secrets.replication),
            (certificate, &mut cluster.ca_certificate),
            (key, &mut cluster.ca_key),
        ] {
            if let Some(alternate) = alternate {
                mem::swap(alternate, used);
            }
        }
    }
}

/// A rotation in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    /// The secrets that are replaced.
    pub secrets: BTreeSet<Secret>,
    /// The start time, Unix ms. It identifies the rotation.
    pub began_unix_ms: u64,
    /// The phase.
    pub phase: RotationPhase,
    /// The version of the cluster state in which the phase began.
    pub version: u64,
    /// The rotation stays in the first phase until the operator confirms it.
    pub held: bool,
    /// The new secrets are dropped instead of the old ones.
    pub cancelled: bool,
    /// Empty in the last phase.
    pub alternates: Alternates,
    /// The members that have applied the phase.
    pub ready: BTreeSet<MemberId>,
    /// Why a member has not applied the phase yet.
    pub waiting: BTreeMap<MemberId, String>,
    /// This site's part, if the cluster is paired.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pair: Option<RotationPart>,
    /// A member that was removed meanwhile may know the new secrets.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub exposed: bool,
}

/// The rotation in progress, and the results of earlier ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotations {
    /// The rotation in progress.
    pub current: Option<Rotation>,
    /// The start time of the last complete rotation of each secret, Unix ms.
    pub replaced_unix_ms: BTreeMap<Secret, u64>,
}

impl Rotations {
    /// The values that are accepted besides those in use.
    pub fn alternates(&self) -> Option<&Alternates> {
        self.current.as_ref().map(|rotation| &rotation.alternates)
    }

    /// The other password that the agents' user may have on a server.
    pub fn other_admin_password(&self) -> Option<&str> {
        self.alternates()?.admin.as_deref()
    }

    /// The phase of the rotation, if it replaces `secret`.
    pub fn phase_of(&self, secret: Secret) -> Option<RotationPhase> {
        self.current.as_ref().filter(|r| r.secrets.contains(&secret)).map(|r| r.phase)
    }

    /// Whether the members are changing to a new value of `secret`.
    pub fn is_switching(&self, secret: Secret) -> bool {
        self.phase_of(secret) == Some(RotationPhase::Use)
    }
}

/// A change of the rotation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RotationChange {
    /// Begins a rotation.
    Begin {
        /// The new values.
        next: Alternates,
        /// Stay in the first phase until [`RotationChange::Proceed`].
        held: bool,
    },
    /// Lets a held rotation continue.
    Proceed,
    /// Discards the new values before they are used.
    Cancel,
    /// A member reports its progress.
    Report {
        /// The member.
        member: MemberId,
        /// [`Rotation::version`] of the phase.
        version: u64,
        /// Why the phase is not applied yet. `None` if it is.
        waiting: Option<String>,
    },
}

impl ClusterState {
    /// The certificates of all trusted CAs, PEM. The first one signs new certificates.
    pub fn trusted_cas(&self) -> String {
        let used = self.cluster.iter().map(|cluster| cluster.ca_certificate.as_str());
        let other = self.rotations.alternates().and_then(|other| other.ca.as_ref());
        used.chain(other.map(|(certificate, _)| certificate.as_str())).collect()
    }

    /// Returns the text of the event, if there is one.
    pub(crate) fn change_rotation(
        &mut self,
        at: u64,
        change: &RotationChange,
    ) -> Result<Option<String>, Rejected> {
        let version = self.version + 1;
        match (change, &mut self.rotations.current) {
            (RotationChange::Begin { next, held }, current @ None) => {
                let text = format!("rotation of {} started", Secret::list(&next.secrets()));
                let part = RotationPart { leads: true, may_advance: false };
                let pair = self.sites.pair.as_ref().map(|_| part);
                *current = Some(Rotation { pair, ..Rotation::new(next, *held, at, version) });
                Ok(Some(text))
            }
            (RotationChange::Begin { .. }, _) => Err(stale("another rotation is in progress")),
            (_, None) => Err(refused("no rotation is in progress")),
            (RotationChange::Proceed | RotationChange::Cancel, Some(rotation))
                if rotation.is_led_elsewhere() =>
            {
                Err(refused(
                    "the other site began this rotation, so confirm or cancel it there; if that \
                     site is gone, run `sempre site remove` first",
                ))
            }
            (RotationChange::Proceed, Some(rotation)) => {
                Ok(mem::take(&mut rotation.held).then(|| "rotation confirmed".into()))
            }
            (RotationChange::Cancel, Some(rotation)) => {
                if rotation.phase != RotationPhase::Trust && !rotation.cancelled {
                    return Err(refused(
                        "the new secrets are in use; the rotation can only finish",
                    ));
                }
                rotation.cancel(version);
                Ok(Some("rotation cancelled".into()))
            }
            (RotationChange::Report { member, version, waiting }, Some(rotation)) => {
                if rotation.version != *version {
                    return Err(stale("the rotation is in another phase"));
                }
                match waiting {
                    Some(why) => drop(rotation.waiting.insert(member.clone(), why.clone())),
                    None => drop(rotation.ready.insert(member.clone())),
                }
                Ok(None)
            }
        }
    }

    /// Records that a member or a site is removed that knows the secrets of the rotation. It is not
    /// cancelled, because the clients may have been prepared for these secrets.
    pub(crate) fn expose_rotation(&mut self) {
        if let Some(rotation) = &mut self.rotations.current {
            rotation.exposed = self.feature_level >= crate::FeatureLevel::PAIRED_OPERATIONS;
        }
    }

    /// Begins the next phase if every member has applied the current one. It runs after every
    /// command, because the removal of a member can also complete a phase.
    pub(crate) fn advance_rotation(&mut self) -> Option<&'static str> {
        let (rotation, cluster) = (self.rotations.current.as_mut()?, self.cluster.as_mut()?);
        rotation.ready.retain(|name| self.members.contains_key(name));
        if rotation.held
            || rotation.waits_for_other_site()
            || rotation.ready.len() < self.members.len()
        {
            return None;
        }
        let has = |secret| rotation.secrets.contains(&secret);
        // The old REST token could issue join tokens. A join must also not span two phases.
        if !rotation.cancelled && (has(Secret::Token) || has(Secret::Ca)) {
            self.tokens.retain(|token| token.used_by.is_some());
        }
        Some(match rotation.phase {
            RotationPhase::Trust => {
                rotation.alternates.swap(cluster);
                rotation.enter(RotationPhase::Use, self.version);
                "every member accepts the new secrets; changing to them"
            }
            RotationPhase::Use => {
                rotation.enter(RotationPhase::Drop, self.version);
                "every member uses the new secrets; dropping the old ones"
            }
            RotationPhase::Drop => {
                let done = self.rotations.current.take()?;
                if done.cancelled {
                    return Some("every member refuses the secrets of the cancelled rotation");
                }
                let replaced = done.secrets.iter().map(|secret| (*secret, done.began_unix_ms));
                self.rotations.replaced_unix_ms.extend(replaced);
                match done.exposed {
                    true => "rotation complete, but a removed member may know the new secrets",
                    false => "rotation complete: every member refuses the old secrets",
                }
            }
        })
    }
}

impl Rotation {
    pub(crate) fn new(next: &Alternates, held: bool, began_unix_ms: u64, version: u64) -> Self {
        Self {
            secrets: next.secrets(),
            began_unix_ms,
            phase: RotationPhase::Trust,
            version,
            held,
            cancelled: false,
            alternates: next.clone(),
            ready: BTreeSet::new(),
            waiting: BTreeMap::new(),
            pair: None,
            exposed: false,
        }
    }

    pub(crate) fn cancel(&mut self, version: u64) {
        (self.cancelled, self.held) = (true, false);
        self.enter(RotationPhase::Drop, version);
    }

    fn enter(&mut self, phase: RotationPhase, version: u64) {
        (self.phase, self.version) = (phase, version);
        self.ready.clear();
        self.waiting.clear();
        if let Some(part) = &mut self.pair {
            part.may_advance = false;
        }
        if phase == RotationPhase::Drop {
            self.alternates = Alternates::default();
        }
    }
}
