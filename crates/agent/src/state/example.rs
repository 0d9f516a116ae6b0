//! An example state for tests.

use super::State;
use sempre_decide::agent::Identity;
use sempre_member::{Applied, clock};
use sempre_model::{
    ClusterState, Generation, Member, MemberId, MemberKind, Path,
    member::{Ports, Tags},
};
use std::sync::Arc;

pub fn name(member: &str) -> MemberId {
    MemberId::new(member).unwrap()
}

/// The state of the first of `members`, before any heartbeat. The members are added to `record`,
/// each with the addresses `hosts`.
pub fn state(mut record: ClusterState, members: &[&str], hosts: &[&str]) -> State {
    for (node, member) in members.iter().enumerate() {
        let member = Member {
            name: name(member),
            node: node as u64 + 1,
            kind: MemberKind::Data,
            paths: hosts.iter().map(|host| Path { host: (*host).into() }).collect(),
            ports: Ports::default(),
            zone: None,
            tags: Tags::default(),
            own_certificate: false,
        };
        record.members.insert(member.name.clone(), member);
    }
    State::new(
        Identity::new(name(members[0]), 1, 0),
        Arc::new(record),
        (Generation(3), 2_000),
        Applied::default(),
        Box::new(|_, _| None),
        clock::now_ms(),
    )
}
