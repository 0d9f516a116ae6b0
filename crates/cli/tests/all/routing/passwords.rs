//! Password authentication at a member's router.

use crate::common::cluster::{Cluster, data, query};

#[test]
fn new_password_works_immediately_on_lagging_member() {
    let cluster = Cluster::start(vec![data("m1"), data("m2")], &[]);
    cluster.add_hba(r#""host all ann all scram-sha-256""#);
    let direct = cluster.member("m1").direct();
    let m2 = cluster.member("m2");
    let with = |dsn: String, password: &str| {
        let dsn = dsn.replace("postgresql://postgres@", &format!("postgres://ann:{password}@"));
        query(&dsn, "select current_user")
    };
    let ann = |password: &str| with(m2.read_write(), password);
    query(&direct, "create role ann login password 'first'").unwrap();
    cluster.until("the line counts", |_| {
        ann("wrong").err().filter(|it| it.contains("password authentication failed"))
    });
    assert_eq!(ann("first").unwrap(), "ann");

    let standby = cluster.member("m2").direct();
    query(&standby, "select pg_wal_replay_pause()").unwrap();
    let paused = "select pg_get_wal_replay_pause_state()";
    cluster.until("it lags", |_| (query(&standby, paused).ok()? == "paused").then_some(()));
    query(&direct, "alter role ann password 'second'").unwrap();
    assert_eq!(ann("second").unwrap(), "ann");
    // The standby would refuse the new password, so the primary serves the session.
    assert_eq!(with(m2.read_only(), "second").unwrap(), "ann");
    assert!(ann("first").unwrap_err().contains("password authentication failed"));
}
