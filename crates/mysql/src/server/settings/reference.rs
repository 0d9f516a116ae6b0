//! Checks the reference page of the servers' settings.

use crate::{Flavour, GroupSettings, Installation, Instance, Layout, Peer, Recovery, Settings};
use sempre_model::{Generation, MemberId};
use sempre_test_support::settings_page::assert_explains;
use std::path::PathBuf;

/// Two members that have no name, path or address in common.
fn members(flavour: Flavour) -> [(Instance, GroupSettings); 2] {
    [("a", 1), ("b", 2)].map(|(name, node): (&str, u16)| {
        let (dir, host) = (|| PathBuf::from(name), format!("10.0.0.{node}"));
        let mut installation = Installation::absent(flavour);
        installation.release = (u32::MAX, 0);
        let layout = Layout {
            data_dir: dir(),
            config_dir: dir(),
            run_dir: dir(),
            salvage_dir: dir(),
            log_file: dir(),
            tls_dir: dir(),
        };
        let hosts = vec![host.clone()];
        let me =
            Peer { name: name.into(), host, hosts: hosts.clone(), port: node, agent_port: node };
        let group = GroupSettings {
            cluster: name.repeat(16),
            formed: Generation(1),
            others: vec![me.clone()],
            me,
            donors: vec![name.into()],
            password: name.into(),
            parameters: Default::default(),
        };
        let instance = Instance {
            installation,
            layout,
            port: node,
            listen_addresses: hosts,
            me: MemberId::new(name).unwrap(),
            node: node.into(),
            shared: Default::default(),
        };
        (instance, group)
    })
}

#[test]
fn settings_page_explains_standbys() {
    for flavour in [Flavour::Mariadb, Flavour::Mysql] {
        let roles = [(Some(Generation(1)), Recovery::Keep), (None, Recovery::RollBack)];
        let config = |((instance, _), (primary_of, recovery)): ((Instance, _), _)| {
            let parameters = Default::default();
            instance.config(&Settings { primary_of, waits: true, recovery, parameters }).unwrap()
        };
        let files: Vec<_> = members(flavour).into_iter().zip(roles).map(config).collect();
        assert_explains(flavour.name(), &files);
    }
}

#[test]
fn settings_page_explains_galera() {
    let files =
        members(Flavour::Mariadb).map(|(instance, group)| instance.galera_config(&group).unwrap());
    // The path of the library depends on the distribution.
    assert_explains("Galera", &[&files[..], &["wsrep_provider = elsewhere".into()]].concat());
    let provider_options = files.map(|file| {
        let line = file.lines().find_map(|line| line.strip_prefix("wsrep_provider_options = "));
        line.unwrap().trim_matches('"').replace('=', " = ").replace(';', "\n")
    });
    assert_explains("Provider options", &provider_options);
}

#[test]
fn settings_page_explains_group_replication() {
    let files =
        members(Flavour::Mysql).map(|(instance, group)| instance.group_replication_config(&group));
    assert_explains("Group Replication", &files);
}
