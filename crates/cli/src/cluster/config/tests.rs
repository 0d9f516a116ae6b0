//! Tests of the way from a file to the actions.

use super::{
    ClusterConfig, export,
    file::ConfigFile,
    plan::{Omitted, Plan},
};
use sempre_api::{Action, apply_policy_changes};
use sempre_model::{Engine, Policy};

const LDAP: &str = "host all all all ldap ldapserver=a ldapbasedn=b ldapbindpasswd=Hidden1";

fn current() -> ClusterConfig {
    let keys = [
        ("backup_interval_ms", "1d"),
        ("backup_window_ms", "14d"),
        ("route_tls", "on"),
        ("virtual_ips", "10.0.0.9/24,fd00::9/64"),
        ("route_max_lag_bytes", "1000"),
    ];
    let keys = keys.map(|(key, value)| (key.to_owned(), value.to_owned()));
    let parameters = [("work_mem", "64MB"), ("app.token", "Hidden2")];
    ClusterConfig {
        policy: apply_policy_changes(&Policy::default(), &keys).unwrap(),
        parameters: parameters.map(|(name, value)| (name.into(), value.into())).into(),
        hba: vec!["host all \"a b\" all scram-sha-256".into(), LDAP.into()],
        ..ClusterConfig::default()
    }
}

fn plan_of(current: &ClusterConfig, text: &str, omitted: Omitted) -> Result<Plan, String> {
    let file = ConfigFile::parse(text, Engine::Postgresql);
    let plan = file.and_then(|file| Plan::new(current, &file, Engine::Postgresql, omitted));
    plan.map_err(|error| error.summary())
}

fn plan(text: &str) -> Plan {
    plan_of(&current(), text, Omitted::Reset).unwrap()
}

fn exported() -> String {
    export::without_secrets(&current(), Engine::Postgresql, &["ops".into()])
}

#[test]
fn exported_file_has_no_secret_and_changes_nothing() {
    let text = exported();
    assert!(!text.contains("Hidden") && text.contains("backup_window_ms = \"14d\""), "{text}");
    assert_eq!(plan(&text), Plan::default());
    assert_eq!(plan(&text.replace('\n', "\r\n")), Plan::default());
}

#[test]
fn export_of_release_0_4_0_is_applied() {
    let file = sempre_test_support::released::fixture("c1b24fc4", "config-export.toml");
    let text = std::fs::read_to_string(file).unwrap();
    let changes = plan_of(&ClusterConfig::default(), &text, Omitted::Keep).unwrap().changes;
    for change in ["policy.scrub_schedule:", "parameters.work_mem: (default) -> 8MB", "192.0.2.0"] {
        assert!(changes.iter().any(|it| it.contains(change)), "{change}: {changes:?}");
    }
    let webhooks = ConfigFile::parse(&text, Engine::Postgresql).unwrap().webhooks.unwrap();
    assert_eq!(webhooks[0].name, "chat");
}

#[test]
fn export_keeps_a_key_whose_default_depends_on_another() {
    for (client_tls, route_tls) in [(false, false), (false, true), (true, false), (true, true)] {
        let policy = Policy { client_tls, route_tls, ..Policy::default() };
        let current = ClusterConfig { policy, ..ClusterConfig::default() };
        let text = export::without_secrets(&current, Engine::Postgresql, &[]);
        assert_eq!(plan_of(&current, &text, Omitted::Reset), Ok(Plan::default()), "{text}");
    }
}

#[test]
fn unedited_document_changes_nothing_on_any_engine() {
    for engine in Engine::ALL.into_iter().chain([Engine::None]) {
        let current = if engine.capabilities().hba { current() } else { ClusterConfig::default() };
        let file = ConfigFile::parse(&export::for_editor(&current, engine), engine).unwrap();
        assert_eq!(Plan::new(&current, &file, engine, Omitted::Keep).unwrap(), Plan::default());
    }
}

#[test]
fn other_spellings_of_stored_values_change_nothing() {
    let text = exported().replace("\"1d\"", "86_400_000").replace("\"true\"", "'on'");
    let text = text.replace("\"work_mem\" = \"64MB\"", "Work_Mem = \"'64MB'\"\nhot_standby = true");
    assert_eq!(plan(&text), Plan::default());
}

#[test]
fn omitted_setting_is_reset_and_omitted_part_stays() {
    let parameters = plan("[parameters]\nmax_connections = 200\n'app.token' = '********'");
    let requested = [("max_connections".into(), Some("200".into())), ("work_mem".into(), None)];
    assert_eq!(parameters.actions, [Action::SetParameters(requested.into())]);
    assert_eq!(
        parameters.changes,
        ["parameters.max_connections: (default) -> 200", "parameters.work_mem: 64MB -> (default)"]
    );
    assert_eq!(parameters.warnings, ["parameters that the file lacks are reset: work_mem"]);

    let policy = plan("[policy]\nstrict = true");
    assert!(matches!(&policy.actions[..], [Action::SetPolicy(keys)] if keys.len() == 5));
    assert!(policy.changes.contains(&"policy.backup_interval_ms: 1d -> 0".into()), "{policy:?}");
    assert!(policy.warnings.concat().contains("scheduled backups end"));
    assert!(policy.warnings.concat().contains("the retention changes"));

    let edited = plan_of(&current(), "[policy]\nstrict = true", Omitted::Keep).unwrap();
    assert_eq!(edited.actions, [Action::SetPolicy(vec![("strict".into(), "true".into())])]);
}

#[test]
fn two_stored_spellings_of_a_parameter_can_stay() {
    let parameters = [("Work_Mem", "1MB"), ("work_mem", "2MB")];
    let parameters = parameters.map(|(name, value)| (name.into(), value.into())).into();
    let current = ClusterConfig { parameters, ..ClusterConfig::default() };
    let text = export::for_editor(&current, Engine::Postgresql);
    assert_eq!(plan_of(&current, &text, Omitted::Keep), Ok(Plan::default()));
}

#[test]
fn boolean_for_mariadb_is_stored_as_the_server_accepts_it() {
    let file = ConfigFile::parse("[parameters]\nslow_query_log = true", Engine::Mariadb).unwrap();
    let changes =
        |current| Plan::new(&current, &file, Engine::Mariadb, Omitted::Reset).unwrap().changes;
    assert_eq!(changes(ClusterConfig::default()), ["parameters.slow_query_log: (default) -> ON"]);
    let parameters = [("slow_query_log".into(), "ON".into())].into();
    assert!(changes(ClusterConfig { parameters, ..ClusterConfig::default() }).is_empty());
}

#[test]
fn differences_show_no_secret() {
    let text = format!("hba = ['{LDAP}x']\n[parameters]\nwork_mem = '64MB'\napp.token = 'Hidden3'");
    let changes = plan(&text).changes;
    assert_eq!(changes.len(), 4, "{changes:?}");
    assert!(!changes.concat().contains("Hidden"), "{changes:?}");
}

#[test]
fn new_order_of_the_rules_is_a_difference() {
    let text = format!("hba = ['{LDAP}', '{}']", current().hba[0]);
    assert_eq!(plan(&text).changes, ["hba: change the order of the rules"]);
}

#[test]
fn nested_tables_and_lists_are_parameters() {
    let text = "[postgresql]\na.b = 0x10\n[postgresql.parameters]\nc.d = ['x', 'y']\ne.f = 1_0.50";
    let set = [("a.b", "16"), ("c.d", "x,y"), ("e.f", "10.50")];
    let set = set.map(|(name, value)| (name.into(), Some(value.into())));
    let plan = plan_of(&ClusterConfig::default(), text, Omitted::Reset).unwrap();
    assert_eq!(plan.actions, [Action::SetParameters(set.into())]);
}

#[test]
fn mistake_is_refused_with_its_line() {
    for (text, line, cause) in [
        ("[parameters]\n\napp.key = Hidden", 3, "quoted"),
        ("[parameters]\napp.key = “Hidden”", 2, "quoted"),
        ("[policy]\nstrict = true\nstrict = false", 3, "duplicate"),
        ("[policy]\nstrict = true\nlease_tll_ms = '5s'", 3, "did you mean"),
        ("[policy]\n\nlease_ttl_ms = '1,5s'", 3, "expected milliseconds"),
        ("[policy]\nbackup_schedule = 02:00:00", 2, "no text"),
        ("strict = true", 1, "no part of the file"),
        ("\n[Policy]", 2, "no part of the file"),
        ("policy = 1", 1, "is a table"),
        ("[mongodb]\na = 1", 1, "another engine"),
        ("[parameters]\nhba = ['local all all peer']", 2, "inside a table"),
        ("[parameters]\nWork_Mem = '1MB'\nwork_mem = '2MB'", 3, "twice"),
        ("[parameters]\n\nsynchronous_commit = 'off'", 3, "durability"),
        ("[parameters]\nother.token = '********'", 2, "matches no stored"),
        ("hba = 'local all all peer'", 1, "is a list"),
        ("hba = [\n'local all all peer',\n\"a\\nldapbindpasswd=Hidden\"]", 3, "pg_hba"),
        ("hba = [\n'host a a all ldap ldapbindpasswd=********']", 2, "matches no stored"),
    ] {
        let error = plan_of(&current(), text, Omitted::Reset).unwrap_err();
        assert!(error.starts_with(&format!("line {line}: ")), "{text}: {error}");
        assert!(error.contains(cause) && !error.contains("Hidden"), "{text}: {error}");
    }
}
