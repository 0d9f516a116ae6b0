//! Applies the commands that create the cluster, and that admit, reinitialize or remove a member.

use super::apply::Text;
use crate::{
    Member, MemberId, Policy, Topology,
    cluster_state::{Cluster, ClusterState, JoinToken, TOKENS_MAX},
    refusal::{Refusal, Rejected, refused, refused_as},
};

impl ClusterState {
    pub(super) fn init(&mut self, cluster: &Cluster, policy: &Policy, member: &Member) -> Text {
        if self.cluster.is_some() {
            return Err(refused("the cluster is already initialized"));
        }
        policy.validate()?;
        self.feature_level = policy.feature_level();
        if cluster.topology == Topology::Ndb {
            self.feature_level = self.feature_level.max(crate::FeatureLevel::NDB);
        }
        self.last_node = member.node;
        self.cluster = Some(cluster.clone());
        self.policy = policy.clone();
        self.members.insert(member.name.clone(), member.clone());
        Ok(format!("cluster `{}` created by {}", cluster.name, member.name))
    }

    pub(super) fn identify(
        &mut self,
        system_identifier: u64,
        major_version: u32,
    ) -> Result<(), Rejected> {
        let cluster =
            self.cluster.as_mut().ok_or_else(|| refused("the cluster is not initialized"))?;
        match cluster.system_identifier {
            Some(known) if known != system_identifier => Err(refused(format!(
                "the cluster's system identifier is {known}, not {system_identifier}"
            ))),
            _ => {
                cluster.system_identifier = Some(system_identifier);
                cluster.major_version = Some(major_version);
                Ok(())
            }
        }
    }

    pub(super) fn remove_member(&mut self, name: &MemberId, force: bool) -> Text {
        self.known(name)?;
        if self.primary.as_ref() == Some(name) && !force {
            return Err(refused_as(
                Refusal::IsPrimary,
                format!("{name} is the primary; switch over first, or use --force"),
            ));
        }
        self.retire_hosts(name, None);
        self.members.remove(name);
        self.expose_rotation();
        self.end_incarnation(name);
        if let Some(pair) = &mut self.sites.pair {
            pair.leader.take_if(|leader| leader == name);
        }
        if self.feature_level >= crate::FeatureLevel::OPERATIONS {
            self.switchover.take_if(|request| request.to.as_ref() == Some(name));
        }
        self.restarts.remove(name);
        self.scheduled_restarts.remove(name);
        self.reinits.remove(name);
        self.backups.fills.remove(name);
        self.comparisons.differences.retain(|difference| difference.member != *name);
        self.backups.forget_orders_of(name);
        Ok(format!("{name} removed"))
    }

    pub(super) fn request_reinit(&mut self, name: &MemberId) -> Text {
        self.known(name)?;
        if self.primary.as_ref() == Some(name) {
            return Err(refused_as(
                Refusal::IsPrimary,
                format!("{name} is the primary; switch over first"),
            ));
        }
        self.reinits.insert(name.clone(), self.version + 1);
        self.prefer_repository(name);
        Ok(format!("reinit of {name} requested"))
    }

    pub(super) fn issue_token(&mut self, at: u64, token: &JoinToken) -> Text {
        self.tokens.retain(|t| t.expires_unix_ms > at);
        if self.tokens.len() >= TOKENS_MAX {
            return Err(refused_as(
                Refusal::TooManyTokens,
                format!("the cluster already has {TOKENS_MAX} unexpired join tokens"),
            ));
        }
        self.tokens.push(token.clone());
        match &token.used_by {
            // The receipt of a join.
            Some(by) => Ok(format!("join token used by {by}")),
            None => Ok("join token issued".into()),
        }
    }
}
