//! A removed site stays fenced.

use crate::common::cluster::{Cluster, data};
use sempre_model::Condition;

fn pair() -> (Cluster, Cluster) {
    let policy = ["durability=async"];
    let east = Cluster::start(vec![data("a1")], &policy);
    let west = east.standby_site(vec![data("b1")], &policy);
    (east, west)
}

#[test]
fn removed_standby_site_cannot_take_over() {
    let (mut east, mut west) = pair();
    east.share_repository(&west);
    west.kill_site();
    east.ok(&["site", "remove", "--yes"]);

    east.kill_site();
    west.run_site();
    west.until_field("/members/0/role", "standby");
    west.refused(&["site", "failover", "--yes"], "the repository main shows");

    east.run_site();
    west.until_condition(Condition::SiteRemoved, "this site was removed");
    west.refused(&["site", "failover", "--yes"], "this site was removed");
    west.until("b1 stops", |c| c.postmaster("b1").is_none().then_some(()));
    east.primary_is("a1");
    east.ok(&["backup", "run"]);
}

#[test]
fn removed_primary_site_accepts_no_write_even_after_a_rotation() {
    let (mut east, mut west) = pair();
    east.kill_site();
    west.site(&["failover", "--yes"]);
    west.ok(&["site", "remove", "--yes"]);
    west.ok(&["rotate", "--yes"]);
    east.run_site();
    east.until("the old site yields", |east| {
        east.refuses_write("a1", "insert into w values (1)");
        (east.status()?["phase"] == "following").then_some(())
    });
    east.until_event("has removed this site");
    west.sql("b1", "insert into w values (2)");

    west.kill_site();
    east.kill_site();
    east.run_site();
    east.until_condition(Condition::SiteRemoved, "this site was removed");
    east.refused(&["site", "failover", "--yes"], "this site was removed");
}
