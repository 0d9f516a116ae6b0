//! Both members of a PostgreSQL cluster leave.

use super::{Standalone, leave, listed};
use crate::common::{
    cluster::{Cluster, data, query},
    text, until, words,
};

#[test]
fn standby_leaves_as_a_read_only_copy_and_the_last_member_with_its_settings_and_backups() {
    let mut cluster = Cluster::formed(vec![data("m1"), data("m2")], &[]);
    cluster.join("m2");
    cluster.until_protected_by(1);
    cluster.ok(&words("config set parameters.archive_cleanup_command=true"));
    cluster.ok(&words("config set parameters.work_mem=9MB"));
    cluster.until_sql("m2", "show work_mem", "9MB");
    cluster.sql("m1", "insert into w values (1)");
    cluster.until_sql("m2", "select count(*) from w", "1");
    cluster.exits("m1", &words("leave --yes"), 3, "has other members: m2");
    cluster.exits("m2", &["leave"], 2, "--yes");

    let copy = leave(&cluster, "m2");
    assert_eq!(listed(&copy, "archive_cleanup_command"), Some(""), "{copy}");
    assert_eq!(listed(&copy, "max_logical_replication_workers"), Some("0"), "{copy}");
    cluster.sql("m1", "insert into w values (2)");
    cluster.add_repository();
    cluster.ok(&words("backup run"));
    cluster.sql("m1", "select pg_create_restore_point('last')");
    cluster.sql("m1", "insert into w values (3)");
    let report = leave(&cluster, "m1");
    assert_eq!(listed(&report, "work_mem"), Some("9MB"), "{report}");
    assert!(report["notes"].to_string().contains("may be in no backup"), "{report}");
    assert!(!cluster.member("m1").dir.join(sempre_fs_util::RESERVE).exists());

    let _servers =
        [&copy, &report].map(|it| Standalone::start(it, &["--unix_socket_directories="]));
    let [first, second] = ["m1", "m2"].map(|name| cluster.member(name).direct());
    let rows = |dsn: &str| until("the server runs", || query(dsn, "select count(*) from w").ok());
    assert_eq!([rows(&first), rows(&second)], ["3", "1"]);
    assert!(query(&second, "insert into w values (4)").unwrap_err().contains("read-only"));
    query(&first, "insert into w values (4)").unwrap();
    assert_eq!(query(&first, "show work_mem").unwrap(), "9MB");
    let left = "select count(*) from (select rolname from pg_roles union all \
        select slot_name from pg_replication_slots) all_names where rolname ~ 'sempre'";
    assert_eq!(query(&first, left).unwrap(), "0");

    let key = report["repository_files"][0].as_str().unwrap();
    let target = cluster.shared_dir("restored").join("data");
    let restore = ["restore", "--repository-file", key, "--to-name", "last", "--target"];
    cluster.ok_at("m1", &[&restore[..], &[text(&target)]].concat());
}
