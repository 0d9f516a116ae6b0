//! Agents that start on the member directories of each release, as after a stop of all agents.
//!
//! The fixtures have no database files, so no database serves. An agent still needs the programs of
//! its cluster's major version. It renews an expired certificate by itself.

use crate::{
    common::{
        cluster::{Cluster, Spec, data},
        copy_dir,
        firewall::Firewall,
        succeeds, words,
    },
    upgrade::released::{CURRENT_LEVEL, Release, V0_1_0, V0_2_0, V0_3_0, V0_4_0, wait_for_level},
};
use nix::libc;
use sempre_member::{Config, MemberDir, MemberIdentity};
use sempre_model::{ClusterState, FeatureLevel, Member, MemberKind};
use sempre_net::{Authority, Identity, MEMBER_LIFETIME};
use serde_json::{Value, json};
use std::{fs, path::Path, process::Command};

/// Gives this thread the addresses of the fixtures on its own loopback interface, and an empty
/// `/srv`. The agents then reach no webhook and no repository outside the test.
fn isolate() {
    Firewall::isolate();
    // SAFETY: the call takes no pointer, and changes only the calling thread.
    assert_eq!(unsafe { libc::unshare(libc::CLONE_NEWNS) }, 0, "the test needs root");
    succeeds(Command::new("mount").args(words("--make-rprivate /")));
    succeeds(Command::new("mount").args(words("-t tmpfs -o size=1m,mode=755 none /srv")));
    succeeds(Command::new("ip").args(words("address add 192.0.2.254/24 dev lo")));
}

fn stored_state(dir: &Path) -> ClusterState {
    sempre_consensus::inspect(&dir.join("record")).unwrap().record_with_log
}

/// The parts of the state that no agent changes by itself.
fn settings(state: &ClusterState) -> Value {
    let ClusterState { cluster, policy, parameters, hba, members, access, maintenance, .. } = state;
    json!([
        cluster,
        policy,
        parameters,
        hba,
        members,
        access,
        maintenance,
        state.backups.repositories
    ])
}

/// Writes a config file with the addresses and the tags that the cluster knows.
fn place(cluster: &mut Cluster, member: &Member) -> Config {
    let (name, tags) = (member.name.as_str(), toml::to_string(&member.tags).unwrap());
    let witness = member.kind == MemberKind::Witness;
    cluster.place(Spec { witness, zone: member.zone.clone(), tags, ..data(name) });
    let placed = cluster.member_mut(name);
    (placed.address, placed.port) = (member.paths[0].host.clone(), member.ports.database);
    cluster.rewrite_config(name);
    Config::parse(&fs::read_to_string(&cluster.member(name).config).unwrap()).unwrap()
}

/// Writes what the release's `join` writes, for a member whose directory is not among the fixtures.
fn write_joined_member(dir: &MemberDir, member: &Member, state: &ClusterState) {
    let cluster = state.cluster.as_ref().unwrap();
    let authority = Authority::from_pem(&cluster.ca_certificate, &cluster.ca_key).unwrap();
    dir.create().unwrap();
    Identity::issue(&authority, &member.name, MEMBER_LIFETIME).unwrap().save(&dir.tls()).unwrap();
    let identity = MemberIdentity {
        format: state.feature_level,
        name: member.name.clone(),
        node: member.node,
        cluster_id: cluster.id.clone(),
        first: false,
        engine: cluster.engine,
    };
    dir.set_identity(&identity).unwrap();
}

/// `fixtures` has the name of each stored member and its directory in the archive.
fn start_agents(release: Release, archives: &[&str], fixtures: &[(&str, &str)]) {
    isolate();
    let unpacked = release.unpack(archives);
    let before = stored_state(&unpacked.path().join(fixtures[0].1));
    assert_eq!(before.feature_level.0, release.level);

    let mut cluster = Cluster::configure(Vec::new());
    for member in before.members.values() {
        let config = place(&mut cluster, member);
        match fixtures.iter().find(|(name, _)| *name == member.name.as_str()) {
            Some((_, path)) => copy_dir(&unpacked.path().join(path), &config.dir),
            None => write_joined_member(&MemberDir::new(&config), member, &before),
        }
        succeeds(Command::new("chown").args(["-R", &format!("{}:", config.user)]).arg(&config.dir));
    }
    cluster.run_site();
    wait_for_level(&cluster, CURRENT_LEVEL);

    // A change shows that the quorum commits, and that each member has the whole log.
    let mut expected = before.clone();
    expected.policy.route_hold_max -= 1;
    cluster.until_field("/raft/quorum", true);
    cluster.ok(&["config", "set", &format!("route_hold_max={}", expected.policy.route_hold_max)]);
    let version = cluster.status().unwrap()["record_version"].as_u64();
    for name in cluster.names() {
        cluster.until(&format!("{name} has the change"), |cluster| {
            let status = cluster.status_at(&name).filter(|status| status["answered_by"] == name)?;
            (status["record_version"].as_u64() >= version).then_some(())
        });
    }
    cluster.kill_site();

    for member in &cluster.members {
        let after = stored_state(&member.dir);
        assert_eq!(after.feature_level, FeatureLevel::SUPPORTED);
        assert_eq!(settings(&after), settings(&expected), "{}", member.spec.name);
        assert!(after.history.starts_with(&before.history), "{:?}", after.history);
    }
}

#[test]
#[ignore = "needs root and PostgreSQL 15"]
fn members_of_0_1_0_reach_the_current_level_with_their_state() {
    start_agents(V0_1_0, &["member"], &[("m1", "member")]);
}

#[test]
#[ignore = "needs root and PostgreSQL 17"]
fn members_of_0_2_0_reach_the_current_level_with_their_state() {
    start_agents(V0_2_0, &["members"], &[("m2", "members/postgresql"), ("w1", "members/witness")]);
}

#[test]
#[ignore = "needs root and PostgreSQL 15"]
fn members_of_0_3_0_reach_the_current_level_with_their_state() {
    let fixtures = [
        ("m2", "members/postgresql"),
        ("m1", "members/postgresql-first"),
        ("w1", "members/witness"),
    ];
    start_agents(V0_3_0, &["members", "more-members"], &fixtures);
}

#[test]
#[ignore = "needs root and PostgreSQL 15"]
fn members_of_0_4_0_reach_the_current_level_with_their_state() {
    let fixtures = [
        ("m1", "members/postgresql"),
        ("m3", "members/postgresql-standby"),
        ("w1", "members/witness"),
    ];
    start_agents(V0_4_0, &["members", "more-members"], &fixtures);
}
