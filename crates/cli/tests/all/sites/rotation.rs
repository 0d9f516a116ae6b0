//! The rotation of secrets in a pair of sites.

use crate::{
    common::{
        cluster::{Cluster, query},
        rotation::{accepts, read},
    },
    sites::{two_sites, until_equal},
};

fn files(site: &Cluster, member: &str) -> [String; 2] {
    ["rest.token", "tls/ca.pem"].map(|file| read(site, member, file))
}

fn until_rotation_is(site: &Cluster, state: &str) {
    site.until(state, |site| (site.operation("rotation")["state"] == state).then_some(()));
}

#[test]
fn both_sites_replace_their_secrets_or_neither() {
    let (east, mut west) = two_sites();
    let old = files(&east, "a1");
    east.ok(&["rotate", "--prepare"]);
    assert!(accepts(&west, "b2", read(&east, "a1", "rest.token.next").trim()));
    west.refused(&["rotate", "--cancel"], "cancel it there");
    east.ok(&["rotate", "--cancel"]);
    until_rotation_is(&west, "cancelled");
    assert_eq!(files(&west, "b2"), old);

    east.ok(&["rotate", "--yes"]);
    let new = files(&east, "a1");
    assert!(new[0] != old[0] && new[1] != old[1] && new == files(&west, "b2"));
    assert!(!accepts(&west, "b2", old[0].trim()));

    west.kill_site();
    east.until_field("/site/other/reachable", false);
    let refusal = east.refused(&["rotate", "--yes"], "the site west is unreachable");
    assert!(!refusal.contains("sempre remove"), "{refusal}");
    west.run_site();
    west.until_following();
    east.site(&["switchover", "--yes"]);
    query(&west.member("b1").read_write(), "insert into w values (1)").unwrap();
    until_equal(&west, &east);
}

#[test]
fn rotation_continues_after_a_site_failover() {
    let (mut east, west) = two_sites();
    let old = files(&west, "b1");
    east.ok(&["rotate", "--prepare"]);
    east.kill_site();
    west.site(&["failover", "--yes"]);
    east.run_site();
    query(&west.member("b1").read_write(), "insert into w values (1)").unwrap();
    until_equal(&west, &east);
    east.ok(&["rotate", "--yes"]);
    until_rotation_is(&west, "succeeded");
    assert!(files(&west, "b1") != old && files(&west, "b1") == files(&east, "a1"));
    east.until_following();
}

#[test]
fn rotation_that_a_removed_site_knows_asks_for_another() {
    let (mut east, west) = two_sites();
    east.ok(&["rotate", "--prepare"]);
    east.site(&["switchover", "--yes"]);
    let known = read(&east, "a1", "rest.token.next");
    east.kill_site();
    west.site(&["remove", "--yes"]);
    for is_known in [true, false] {
        let (code, _, said) = west.at("b1", &["rotate", "--yes"]);
        assert!(code == 0 && said.contains("`sempre rotate` again") == is_known, "{said}");
        assert_eq!(accepts(&west, "b1", known.trim()), is_known);
    }
}
