//! Validation of new members and of changes to existing members.

use crate::{
    backup::ARCHIVER_PREFIX,
    cluster_state::ClusterState,
    command::{Refusal, Rejected},
    member::{Member, MemberKind},
    refusal::{refused, refused_as, stale},
};

impl ClusterState {
    /// Adds a member, or updates an existing one.
    pub(crate) fn put_member(
        &mut self,
        at: u64,
        member: &Member,
        token_hash: &Option<String>,
    ) -> Result<Option<(String, String)>, Rejected> {
        if member.paths.is_empty() {
            return Err(refused("a member needs at least one address"));
        }
        let known = self.members.get(&member.name);
        if known.is_none() && member.name.as_str().starts_with(ARCHIVER_PREFIX) {
            return Err(refused(format!(
                "a member name cannot begin with `{ARCHIVER_PREFIX}`: the prefix is reserved for the replication slots of repositories"
            )));
        }
        if self.is_remote(&member.name) {
            let why = format!("the other site has a member `{}`; choose another name", member.name);
            return Err(refused_as(Refusal::MemberExists, why));
        }
        if let Some(hash) = token_hash {
            let token = self.tokens.iter_mut().find(|t| t.hash == *hash).ok_or_else(|| {
                refused_as(Refusal::TokenUnknown, "this join token is unknown or has expired")
            })?;
            if let Some(by) = &token.used_by {
                return Err(refused_as(
                    Refusal::TokenUsed,
                    format!("this join token was already used by {by}"),
                ));
            }
            if token.expires_unix_ms <= at {
                return Err(refused_as(Refusal::TokenUnknown, "this join token has expired"));
            }
            if known.is_some() {
                return Err(refused_as(
                    Refusal::MemberExists,
                    format!(
                        "member `{}` already exists; remove it first, or choose another name",
                        member.name
                    ),
                ));
            }
            token.used_by = Some(member.name.clone());
        }
        let taken = self.members.values().find(|m| m.node == member.node && m.name != member.name);
        if taken.is_some() || (known.is_none() && member.node <= self.last_node) {
            return Err(stale(format!("Raft node ID {} is already in use", member.node)));
        }
        if known.is_some_and(|k| k.kind != member.kind) {
            return Err(refused(format!(
                "{} cannot change between data member and witness",
                member.name
            )));
        }
        let text = match known {
            None => {
                let kind = if member.kind == MemberKind::Witness { "witness" } else { "member" };
                format!("{kind} {} joined", member.name)
            }
            Some(_) => format!("member {} changed", member.name),
        };
        self.begin_incarnation(member)?;
        self.last_node = self.last_node.max(member.node);
        self.retire_hosts(&member.name, Some(member));
        let is_new = self.members.insert(member.name.clone(), member.clone()).is_none();
        if self.is_ndb() {
            self.place_ndb_member(member, is_new)?;
        }
        Ok(Some(("member".into(), text)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        ids::MemberId,
        member::{Path, Ports},
    };

    #[test]
    fn member_name_cannot_use_the_archiver_prefix() {
        let mut member = Member {
            name: MemberId::new("archive-main").unwrap(),
            node: 1,
            kind: MemberKind::Data,
            paths: vec![Path { host: "127.0.0.1".into() }],
            ports: Ports::default(),
            zone: None,
            tags: Default::default(),
            own_certificate: false,
        };
        let mut record = ClusterState::default();
        let error = record.put_member(1, &member, &None).unwrap_err().to_string();
        assert!(error.contains("replication slots of repositories"), "{error}");
        member.name = MemberId::new("archives").unwrap();
        record.put_member(1, &member, &None).unwrap();
    }
}
