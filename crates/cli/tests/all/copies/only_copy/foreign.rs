//! A server with other data than the cluster's gets no signal.

use crate::common::{
    base_port,
    cluster::{Cluster, data, dsn, query},
    plain_server::{done, home, postgres, start},
};
use std::fs;

#[test]
fn unrelated_server_survives_a_join_and_the_return_of_a_killed_member() {
    let mut cluster = Cluster::configure(vec![data("m1")]);
    let (home, port) = (home(&cluster), base_port());
    let (dir, aside) = (home.join("data"), home.join("aside"));
    done(postgres("initdb").arg("-D").arg(&dir).args(["-N", "-U", "postgres", "-A", "trust"]));
    start(&dir, port);
    // A crash would empty this table.
    let other = dsn("127.0.0.1", port);
    query(&other, "create unlogged table other as select 'kept'").unwrap();
    let survives = |cluster: &Cluster| {
        cluster.until_warning("belongs to another cluster");
        assert_eq!(query(&other, "select o.* from other o, pg_sleep(2)").unwrap(), "kept");
    };
    cluster.form(&[]);
    cluster.place(data("m2").postgres(&format!("data_dir = {dir:?}")));
    cluster.join("m2");
    survives(&cluster);

    done(postgres("pg_ctl").arg("-D").arg(&dir).args(["stop", "-w", "-s"]));
    fs::rename(&dir, &aside).unwrap();
    cluster.until_healthy();
    // The next guard searches the directory for the processes of this one.
    cluster.kill_members(&["m2"]);
    fs::rename(&dir, home.join("clone")).unwrap();
    fs::rename(&aside, &dir).unwrap();
    start(&dir, port);
    cluster.run("m2");
    survives(&cluster);
}
