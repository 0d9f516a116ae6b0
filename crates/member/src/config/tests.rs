//! Tests of parsing and validating the config file.

use super::*;

const COMMON: &str = r#"
name = "db1"
dir = "/var/lib/sempre"
addresses = ["10.0.0.1", "10.1.0.1"]
"#;

#[test]
fn minimal_config_gets_defaults() {
    let config = Config::parse(COMMON).unwrap();
    assert_eq!(config.user, "postgres");
    assert_eq!(config.ports.rest, 8008);
    assert_eq!(config.member(3).paths.len(), 2);
}

#[test]
fn repository_tables_are_validated() {
    let rule = "[[repository]]\nfolder = \"/srv/a\"\nwindow_days = 30\nquota_bytes = 1_000_000\n";
    let witness = format!("kind = \"witness\"\n{COMMON}");
    let two = format!("{witness}\n{rule}[[repository]]\nfolder = \"/srv/b\"");
    let config = Config::parse(&two).unwrap();
    assert_eq!((config.repository.len(), config.repository[0].window_days), (2, Some(30)));
    for (text, word) in [
        (rule.replace("30", "0"), "from 1 to"),
        (rule.replace("30", "-1"), "window_days"),
        (rule.replace("/srv", "srv"), "absolute"),
        (rule.replace("window_days", "window_day"), "did you mean `window_days`?"),
        (rule.replace("/srv/a", "/var/lib/sempre/x"), "must not overlap"),
        (rule.replace("/srv/a", "/var"), "must not overlap"),
        (format!("{rule}{}", rule.replace("/srv/a", "/srv/a/b")), "listed twice"),
    ] {
        let error = Config::parse(&format!("{witness}\n{text}")).unwrap_err();
        assert!(error.contains(word), "{error}");
    }
    // A database superuser can delete files on a data member.
    let error = Config::parse(&format!("{COMMON}\n{rule}")).unwrap_err();
    assert!(error.contains("on a witness"), "{error}");
    Config::parse(&format!("{COMMON}\n{}", rule.replace("window_days", "#"))).unwrap();
}

#[test]
fn errors_name_the_invalid_setting() {
    for (text, word) in [
        (format!("{COMMON}\nadresses = []"), "did you mean `addresses`?"),
        (format!("{COMMON}\n[ports]\nrest = 5432"), "must be different"),
        (format!("{COMMON}\n[tags]\nreplicate_from = \"db1\""), "this member itself"),
        (format!("{COMMON}\n[tags]\nreplay_delay_ms = 3_000_000_000"), "24 days"),
        (format!("{COMMON}\n[tags]\nreplay_delay_ms = 1\nclone_from = true"), "cannot be combined"),
        (format!("{COMMON}\nkind = 'witness'\n[parameters]\na = 1"), "not allowed on a witness"),
        (format!("{COMMON}\n[parameters]\na.b = 1\n'a.b' = 2"), "set twice"),
        (format!("{COMMON}\n[rest]\ntls = \"maybe\""), "`off`, `on`, `required`"),
        (format!("{COMMON}\n[rest]\ncert_file = \"/x\""), "must be set together"),
        (format!("{COMMON}\n[route]\nkey_file = \"/x\""), "must be set together"),
        (format!("{COMMON}\n[route]\nunix_socket_dir = \"run\""), "absolute"),
        (format!("{COMMON}\n[route.pool]\nmod = \"session\""), "did you mean `mode`?"),
        (format!("{COMMON}\n[route.pool.users.app]\nsice = 5"), "did you mean `size`?"),
        (format!("{COMMON}\n[route.pool.read_only]\nsice = 5"), "did you mean `size`?"),
        (format!("{COMMON}\n[route.pool.read_only]\nmode = 'all'"), "`transaction`"),
        (format!("{COMMON}\n[rest]\ncert = \"/x\""), "did you mean `cert_file`?"),
        (COMMON.replace("/var", "var"), "absolute"),
        (COMMON.replace("db1", "DB 1"), "is not a member name"),
        (COMMON.replace("10.0.0.1", "10.0.0.1 x"), "not an address"),
    ] {
        let error = Config::parse(&text).unwrap_err();
        assert!(error.contains(word), "{error}");
    }
}

/// Parses the minimal config, followed by `more`.
fn parse_with(more: &str) -> Result<Config, String> {
    Config::parse(&format!("{COMMON}{more}"))
}

#[test]
fn route_style_accepts_migrate_and_carry() {
    for style in ["migrate", "carry"] {
        let config = parse_with(&format!("[route]\nstyle = '{style}'")).unwrap();
        assert_eq!(config.route.style, RouteStyle::Migrate);
    }
}

#[test]
fn both_spellings_of_a_key_have_the_same_effect() {
    for (text, spellings) in [
        ("[KEY]\nbin_dir = '/x'", ["postgres", "postgresql"]),
        ("[KEY]\nbin_dir = '/x'", ["mariadb", "mysql"]),
        ("[[repository]]\nKEY = '/x'", ["folder", "dir"]),
        ("[tags]\nKEY = true", ["never_primary", "nofailover"]),
        ("[tags]\nKEY = true", ["no_route", "noloadbalance"]),
        ("[tags]\nKEY = true", ["no_sync", "nosync"]),
        ("[tags]\nKEY = true", ["clone_from", "clonefrom"]),
        ("[tags]\nKEY = 'db2'", ["replicate_from", "replicatefrom"]),
    ] {
        let [first, second] = spellings.map(|key| parse_with(&text.replace("KEY", key)).unwrap());
        assert_eq!(first, second, "{spellings:?}");
        assert_ne!(first, parse_with("").unwrap(), "{spellings:?}");
    }
}

#[test]
fn key_in_both_spellings_is_rejected() {
    for text in [
        "[postgres]\n[postgresql]",
        "[[repository]]\nfolder = '/x'\ndir = '/y'",
        "[tags]\nnever_primary = true\nnofailover = false",
    ] {
        let error = parse_with(text).unwrap_err();
        assert!(error.contains("duplicate field"), "{error}");
    }
}

#[test]
fn mistyped_alias_gets_a_suggestion() {
    for (text, key) in [
        ("[postgressql]", "postgresql"),
        ("[[repository]]\ndirr = '/x'", "dir"),
        ("[tags]\nno_failover = true", "nofailover"),
        ("[tags]\nnoloadbalanse = true", "noloadbalance"),
        ("[tags]\nnosynch = true", "nosync"),
    ] {
        let error = parse_with(text).unwrap_err();
        assert!(error.contains(&format!("did you mean `{key}`?")), "{error}");
    }
}
