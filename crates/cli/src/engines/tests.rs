//! Tests of request validation with the real drivers.

use super::driver;
use sempre_api::{Action, codes};
use sempre_engine::validate::*;
use sempre_member::config::Route;
use sempre_model::{
    ClusterState, Command, Engine, Policy, Topology, command::Change, policy::Durability,
};
use sempre_route::{PoolMode, PoolSettings};

#[test]
fn registry_returns_the_driver_of_each_engine() {
    for engine in Engine::ALL {
        assert_eq!(driver(engine).engine(), engine);
    }
}

#[test]
fn settings_without_effect_are_refused() {
    let hba = Action::Together(vec![Action::Pause, Action::SetHba(vec![])]);
    assert!(check_action(driver(Engine::Postgresql), &hba).is_ok());
    assert_eq!(check_action(driver(Engine::Mariadb), &hba).unwrap_err().code, codes::ENGINE_CANNOT);
    assert!(check_action(driver(Engine::Mariadb), &Action::Pause).is_ok());
    let two = Policy { sync_count: 2, ..Policy::default() };
    assert!(unsupported_policy(driver(Engine::Mariadb), &two).unwrap().contains("sync_count"));
    assert_eq!(unsupported_policy(driver(Engine::Mariadb), &Policy::default()), None);
    assert_eq!(unsupported_policy(driver(Engine::Postgresql), &two), None);
    assert_eq!(unsupported_policy(driver(Engine::Mysql), &two), None);
    for (policy, key) in [
        (Policy { durability: Durability::Sync, ..Policy::default() }, "durability"),
        (Policy { archive_in_sync_set: true, ..Policy::default() }, "archive_in_sync_set"),
        (Policy { recover_from_backup: true, ..Policy::default() }, "recover_from_backup"),
    ] {
        for engine in [Engine::Mariadb, Engine::Mysql] {
            assert!(unsupported_policy(driver(engine), &policy).unwrap().contains(key), "{key}");
        }
        assert_eq!(unsupported_policy(driver(Engine::Postgresql), &policy), None);
    }
    let scheduled = Policy { backup_keep_last: 3, drill_interval_ms: 1, ..Policy::default() };
    for engine in [Engine::Mariadb, Engine::Mysql, Engine::Mongodb] {
        assert_eq!(unsupported_policy(driver(engine), &scheduled), None);
    }
    let all = Policy { write_anywhere: true, ..Policy::default() };
    assert_eq!(unsupported_topology(Engine::Mariadb, Topology::Group, &all), None);
    assert!(unsupported_topology(Engine::Postgresql, Topology::Group, &all).is_some());
    assert!(unsupported_topology(Engine::Mariadb, Topology::Standbys, &all).is_some());
    let route = Route { admin_users: vec!["ops".into()], ..Route::default() };
    assert!(unsupported_route(driver(Engine::Mariadb), &route).unwrap().contains("admin_users"));
    assert_eq!(unsupported_route(driver(Engine::Mariadb), &Route::default()), None);
    let refused = [PoolMode::Off, PoolMode::Session, PoolMode::Transaction].map(|mode| {
        let pool = PoolSettings { mode: Some(mode), ..PoolSettings::default() };
        unsupported_route(driver(Engine::Mariadb), &Route { pool, ..Route::default() }).is_some()
    });
    assert_eq!(refused, [false, false, true]);
}

#[test]
fn existing_unsupported_setting_does_not_block_other_changes() {
    let old = Policy { durability: Durability::Sync, ..Policy::default() };
    let other = Policy { strict: true, ..old.clone() };
    assert_eq!(unsupported_change(driver(Engine::Mysql), &old, &other), None);
    assert_eq!(unsupported_change(driver(Engine::Mysql), &old, &Policy::default()), None);
    let more = Policy { archive_in_sync_set: true, ..old.clone() };
    assert!(unsupported_change(driver(Engine::Mysql), &old, &more).unwrap().contains("archive"));
    assert!(unsupported_change(driver(Engine::Mysql), &Policy::default(), &old).is_some());
}

#[test]
fn parameters_are_set_and_reset_in_any_spelling() {
    let old = [("Wal_Level", "logical"), ("SSL", "on"), ("WORK_MEM", "1MB")];
    let parameters = old.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let mut record = ClusterState { parameters, ..ClusterState::default() };
    let action = |pairs: &[(&str, Option<&str>)]| {
        let pairs = pairs.iter().map(|(name, value)| ((*name).into(), value.map(String::from)));
        Action::SetParameters(pairs.collect())
    };
    let resets = [("wal_level", None), ("Ssl", None), ("port", None)];
    let sets = [("Work_Mem", Some("'2MB'")), ("hot_standby", Some("on"))];
    let (change, _) =
        configuration(driver(Engine::Postgresql), &record, action(&[&resets[..], &sets].concat()))
            .unwrap();
    record.apply(&Command { at_unix_ms: 1, change }).unwrap();
    assert_eq!(record.parameters, [("work_mem".into(), "2MB".into())].into());

    let twice = action(&[("work_mem", Some("3MB")), ("WORK_MEM", Some("4MB"))]);
    assert_eq!(
        configuration(driver(Engine::Postgresql), &record, twice).unwrap_err().code,
        codes::BAD_PARAMETER
    );
    assert_eq!(
        driver(Engine::Mysql).0.unwrap().parameter_name("Max-Connections"),
        "max_connections"
    );
}

#[test]
fn mysql_compresses_its_binary_log_neither_after_a_reset_nor_without_a_warning() {
    let (name, mysql) = ("binlog_transaction_compression", driver(Engine::Mysql));
    let warns = |state: &ClusterState| {
        let mut all = mysql.0.unwrap().setting_advice().iter();
        all.any(|it| it.set[0].0 == name && it.when.is_none() && it.applies(&state.parameters))
    };
    let mut state = ClusterState::default();
    assert!(warns(&state), "the cluster of an earlier release lacks the parameter");
    state.parameters.insert(name.into(), "ON".into());
    let reset = Action::SetParameters([(name.to_owned(), None)].into());
    let (change, _) = configuration(mysql, &state, reset).unwrap();
    state.apply(&Command { at_unix_ms: 1, change }).unwrap();
    assert_eq!(state.parameters[name], "OFF");
    assert!(!warns(&state));
}

/// A bad `pg_hba` line leaves the policy and the parameters of the same request as they were.
#[test]
fn a_configuration_is_changed_as_a_whole_or_not_at_all() {
    let mut record = ClusterState::default();
    let policy = |value: &str| Action::SetPolicy(vec![("strict".into(), value.into())]);
    let hba = |line: &str| Action::SetHba(vec![line.into()]);
    let parameters = || Action::SetParameters([("work_mem".into(), Some("9MB".into()))].into());

    let bad = Action::Together(vec![policy("true"), parameters(), hba("host\nhost")]);
    assert_eq!(
        configuration(driver(Engine::Postgresql), &record, bad).unwrap_err().code,
        codes::BAD_HBA
    );

    let good = Action::Together(vec![policy("true"), parameters(), hba("local all all peer")]);
    let (change, _) = configuration(driver(Engine::Postgresql), &record, good).unwrap();
    record.apply(&Command { at_unix_ms: 1, change }).unwrap();
    assert!(record.policy.strict && record.hba.len() == 1 && record.parameters.len() == 1);
    assert_eq!((record.version, record.events.len()), (1, 3));

    // A part that only the cluster state can refuse undoes the other parts.
    let change = Change::Together(vec![Change::SetPaused(true), Change::CancelSwitchover]);
    record.apply(&Command { at_unix_ms: 2, change }).unwrap_err();
    assert_eq!((record.version, record.paused), (1, false));
}
