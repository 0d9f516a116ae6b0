//! Invalid keys and values in the config file and the policy.

use crate::{
    bad_input::rig::{CommandOutput, Member, said},
    common::until,
};
use sempre_model::Engine;
use std::fs;

fn with_config(text: &str, arguments: &[&str]) -> CommandOutput {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("sempre.toml");
    fs::write(&file, text).unwrap();
    said(&[&["--config", file.to_str().unwrap()][..], arguments].concat())
}

const COMMON: &str = "name = \"m1\"\ndir = \"/nonexistent/m1\"\naddresses = [\"127.0.0.1\"]\n";

#[test]
fn mariadb_parameters_are_set_with_every_prefix() {
    let member = Member::new("m1").of(Engine::Mariadb).serving(&[]);
    for (prefix, value) in
        [("mariadb", "201"), ("mysql", "202"), ("postgresql", "203"), ("mariadb.parameters", "204")]
    {
        member.sempre(&["config", "set", &format!("{prefix}.max_connections={value}")]).ok();
        until(&format!("max_connections is {value}"), || {
            member.try_sql("select @@max_connections").ok().filter(|shown| shown == value)
        });
    }
    member.sempre(&["config", "set", "mariadb.sync_binlog=0"]).refused(2, "SEMPRE-0033", &[]);
}

mod smoke {
    use super::*;

    #[test]
    fn unknown_key_gets_a_suggestion() {
        for (more, near) in [
            ("adress = \"x\"", "did you mean `addresses`?"),
            ("usr = \"x\"", "did you mean `user`?"),
            ("[ports]\nreadwrite = 1", "did you mean `read_write`?"),
            ("[tags]\nnever_primry = true", "did you mean `never_primary`?"),
            ("[postgres]\nbindir = \"/x\"", "did you mean `bin_dir`?"),
            ("[route]\nenable = true", "did you mean `enabled`?"),
            ("[rout]\nenabled = true", "did you mean `route`?"),
        ] {
            with_config(&format!("{COMMON}{more}\n"), &["status"]).refused(
                2,
                "SEMPRE-0057",
                &[near, "line"],
            );
        }
    }

    #[test]
    fn contradictory_keys_are_reported() {
        for (text, words) in [
            (format!("{COMMON}[ports]\nrest = 5432\n"), &["five ports"][..]),
            (format!("{COMMON}[ports]\npeer = 0\n"), &["not 0"]),
            (format!("{COMMON}[ports]\npeer = 70000\n"), &["65535"]),
            (format!("{COMMON}[tags]\nreplicate_from = \"m1\"\n"), &["this member itself"]),
            (
                format!("{COMMON}kind = \"witness\"\n[tags]\npriority = 3\n"),
                &["witness", "`priority`"],
            ),
            (
                format!("{COMMON}kind = \"witness\"\n[tags]\nno_sync = true\n"),
                &["witness", "`no_sync`"],
            ),
            (
                format!("{COMMON}kind = \"witness\"\n[postgres]\ndata_dir = \"/x\"\n"),
                &["witness", "`[postgres]`"],
            ),
            (format!("{COMMON}kind = \"observer\"\n"), &["`data` or `witness`", "observer"]),
            (format!("{COMMON}[postgres]\ndata_dir = \"x\"\n"), &["`data_dir`", "absolute"]),
            (
                format!("{COMMON}[postgres]\ndata_dir = \"/nonexistent/m1\"\n"),
                &["`data_dir`", "keep them apart"],
            ),
            (
                format!("{COMMON}[postgres]\ndata_dir = \"/nonexistent/m1/record\"\n"),
                &["`data_dir`", "sempre's own"],
            ),
            (
                COMMON.replace("[\"127.0.0.1\"]", "[\"10.0.0.1\", \"10.0.0.1\"]"),
                &["`addresses`", "10.0.0.1", "twice"],
            ),
            (COMMON.replace("[\"127.0.0.1\"]", "[]"), &["`addresses`"]),
            (COMMON.replace("127.0.0.1", "127.0.0.1:5432"), &["without a port"]),
            (COMMON.replace("name = \"m1\"\n", ""), &["`name`"]),
            (COMMON.replace("name = \"m1\"", "name = \"M 1\""), &["not a member name"]),
            ("\u{0}\u{1}garbage".into(), &[]),
            (String::new(), &["is empty"]),
            (COMMON.replace("name = ", "name =\u{a0}"), &["U+00A0"]),
            (COMMON.replace("\"m1\"", "\u{201c}m1\u{201d}"), &["U+201C"]),
            (format!("{COMMON}name = \"m2\"\n"), &["duplicate key"]),
        ] {
            let said = with_config(&text, &["status"]);
            said.refused(2, "SEMPRE-0057", words);
        }
    }

    #[test]
    fn binary_or_non_regular_config_file_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("sempre.toml");
        fs::write(&file, [0xff, 0xfe, 0x80]).unwrap();
        said(&["--config", file.to_str().unwrap(), "status"]).refused(2, "SEMPRE-0057", &["UTF-8"]);
        let folder = folder.path().to_str().unwrap();
        said(&["--config", folder, "run"]).refused(2, "SEMPRE-0057", &["Is a directory"]);
    }

    #[test]
    fn oversized_and_endless_files_are_refused_by_every_option() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
        fs::File::create(path("large")).unwrap().set_len(1 << 33).unwrap();
        fs::write(path("keys"), "aws_access_key_id = a\naws_secret_access_key = b\n").unwrap();
        let s3 = "backup init main --s3 bucket --s3-credentials";
        let route = "route run --members 127.0.0.1:1";
        for (file, why) in [
            (path("large"), "limit of 1 MiB"),
            ("/dev/zero".to_owned(), "limit of 1 MiB"),
            (path(""), "Is a directory"),
        ] {
            said(&["--config", &file, "status"]).refused(2, "SEMPRE-0057", &[&file, why]);
            let rest = format!("{COMMON}[rest]\nca_file = \"{file}\"\n");
            with_config(&rest, &["status"]).refused(2, "SEMPRE-0057", &[&file, why]);
            for command in [
                format!(
                    "restore --target {} --folder {} --key-file {file}",
                    path("to"),
                    path("from")
                ),
                format!("restore --target {} --place {file}", path("to")),
                format!("{s3} {file}"),
                format!("{s3} {} --s3-ca {file}", path("keys")),
                format!("{route} --ca {file}"),
                format!("{route} --cert {file} --key {file}"),
                format!("{route} --auth-user reader --auth-password-file {file}"),
            ] {
                let arguments: Vec<_> = command.split(' ').collect();
                with_config(COMMON, &arguments).refused(2, "", &[&file, why]);
            }
        }
        nix::unistd::mkfifo(path("fifo").as_str(), nix::sys::stat::Mode::S_IRWXU).unwrap();
        said(&["--config", &path("fifo"), "status"]).refused(2, "SEMPRE-0057", &["limit of 3 s"]);
    }

    /// Each constraint between timeouts is checked before a cluster is created.
    #[test]
    fn inconsistent_timeouts_are_refused() {
        for (set, words) in [
            (&["lease_ttl_ms=300ms"][..], &["lease_ttl_ms"][..]),
            (&["heartbeat_ms=3s"], &["heartbeat_ms"]),
            (&["election_min_ms=2s", "election_max_ms=1s"], &["election_min_ms"]),
            (&["election_min_ms=100ms"], &["election_min_ms"]),
            (&["lease_margin_ms=5s"], &["lease_margin_ms"]),
            (&["detect_ms=10ms"], &["detect_ms"]),
        ] {
            let mut arguments = vec!["init"];
            arguments.extend(set.iter().flat_map(|pair| ["--set", pair]));
            with_config(COMMON, &arguments).refused(2, "SEMPRE-0032", words);
        }
        for (pair, code) in [
            ("lease_tll_ms=3s", "SEMPRE-0030"),
            ("lease_ttl_ms=soon", "SEMPRE-0031"),
            ("lease_ttl_ms=-1", "SEMPRE-0031"),
            ("lease_ttl_ms=99999999999999999999", "SEMPRE-0031"),
            ("durability=maybe", "SEMPRE-0031"),
        ] {
            with_config(COMMON, &["init", "--set", pair]).refused(2, code, &[]);
        }
    }

    /// On a running cluster, an invalid change is refused as a whole.
    #[test]
    fn invalid_change_leaves_configuration_unchanged() {
        let member = Member::new("m1").serving(&[]);
        let before = member.sempre(&["config", "show", "--json"]).ok().out.clone();
        for (pairs, code) in [
            (&["lease_ttl_ms=300ms"][..], "SEMPRE-0032"),
            (&["lease_ttl_ms=4s", "election_min_ms=9s"], "SEMPRE-0032"),
            (&["lease_ttl_ms=4s", "no_such_key=1"], "SEMPRE-0030"),
            (&["lease_ttl_ms=4s", "detect_ms=x"], "SEMPRE-0031"),
            (&["postgresql.listen_addresses=*"], "SEMPRE-0033"),
            (&["postgresql.work mem=1"], "SEMPRE-0033"),
            (&["postgresql.work_mem=1\n2"], "SEMPRE-0033"),
        ] {
            member.sempre(&[&["config", "set"][..], pairs].concat()).refused(2, code, &[]);
        }
        assert_eq!(member.sempre(&["config", "show", "--json"]).ok().out, before);
        assert_eq!(member.status().unwrap()["writable"], true);
    }
}
