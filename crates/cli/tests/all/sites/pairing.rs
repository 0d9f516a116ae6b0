//! Pairing, the settings that the sites share, and the removal of a site.

use crate::common::cluster::{Cluster, data};

fn health(cluster: &Cluster, name: &str, path: &str) -> String {
    cluster.get(name, path).split(' ').nth(1).unwrap().to_owned()
}

#[test]
fn bad_input_is_refused_and_a_pair_shares_its_settings() {
    let east = Cluster::start(vec![data("a1")], &["durability=async"]);
    east.refused(&["site", "switchover", "--yes"], "not paired");
    assert_eq!(east.site(&["status"])["role"], "unpaired");
    let token = east.site_token();
    let newer = data("v1").postgres("bin_dir = \"/var/tmp/sempre-postgresql-18/bin\"");
    let tried = Cluster::configure(vec![data("b1"), data("a1"), newer]);
    let fails = |name: &str, arguments: &[&str], text: &str| {
        tried.fails(name, arguments, text);
        assert!(!tried.member(name).dir.join("tls/member.pem").exists());
    };
    let init = ["init", "--standby-of", &token];
    fails("b1", &["init", "--standby-of", east.ok(&["token"]).trim()], "not a site token");
    fails("b1", &["init", "--standby-of", &token[..token.len() - 3]], "site token is damaged");
    fails("b1", &["join", &token], "not a join token");
    fails("b1", &[&init[..], &["--engine", "mariadb"]].concat(), "belongs to a PostgreSQL cluster");
    fails("b1", &[&init[..], &["--cluster", "test"]].concat(), "both sites would have the name");
    fails("b1", &[&init[..], &["--set", "detect=1"]].concat(), "SEMPRE-0030");
    fails("a1", &init, "has a member `a1` too");
    fails("v1", &init, "SEMPRE-0052");
    assert_eq!(east.site(&["status"])["role"], "unpaired");

    let mut west = east.standby_site(vec![data("b1"), data("b2")], &[]);
    fails("b1", &init, "already paired");
    east.refused(&["site", "token"], "already paired");
    tried.fails("a1", &["join", west.ok(&["token"]).trim()], "the other site has a member");

    let leader = west.site(&["status"])["leader"].as_str().unwrap().to_owned();
    let other = if leader == "b1" { "b2" } else { "b1" };
    let codes = |site: &Cluster, name: &str| {
        ["/standby-leader", "/leader", "/replica", "/primary"].map(|path| health(site, name, path))
    };
    assert_eq!(codes(&west, &leader), ["200", "200", "503", "503"]);
    assert_eq!(codes(&west, other), ["503", "503", "200", "503"]);
    assert_eq!(codes(&east, "a1"), ["503", "200", "503", "200"]);

    east.ok(&["config", "set", "postgresql.work_mem=9MB"]);
    west.until_sql(other, "show work_mem", "9MB");
    west.refused(&["config", "set", "postgresql.work_mem=5MB"], "change them there");
    west.refused(&["switchover", "--yes"], "sempre site switchover");
    west.refused(&["failover", "--to", "b1", "--allow-data-loss", "--yes"], "standby site");
    east.refused(&["site", "switchover", "--to", "wset", "--yes"], "the standby site is `west`");
    west.refused(&["rotate", "--yes"], "both sites there");
    assert_eq!(west.ok(&["restart", "--rolling"]), "restarted: b1, b2\n");
    west.ok(&["reinit", &leader, "--yes"]);
    west.until_following();

    west.refused(&["site", "remove", "--yes"], "standby site");
    west.kill_site();
    east.ok(&["site", "remove", "--yes"]);
    east.until_healthy();
    east.until_sql("a1", "select count(*) from pg_replication_slots", "0");
}
