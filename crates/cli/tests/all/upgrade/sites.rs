//! The rolling upgrade of a pair of sites.

use crate::{
    common::cluster::{Cluster, data},
    upgrade::{
        released::{POLICY, Release, V0_2_0, V0_3_0, replace_binary, upgrade},
        rolling::start_writer,
    },
};

#[test]
#[ignore = "needs release 0.2.0"]
fn upgrade_from_0_2_0_with_site_switchovers_between_versions_loses_no_row() {
    upgrade_with_site_switchovers(V0_2_0);
}

#[test]
#[ignore = "needs release 0.3.0"]
fn upgrade_from_0_3_0_with_site_switchovers_between_versions_loses_no_row() {
    upgrade_with_site_switchovers(V0_3_0);
}

fn upgrade_with_site_switchovers(release: Release) {
    let mut east = Cluster::start(release.members(["a1", "a2"].map(data)), &POLICY);
    let mut west = east.standby_site(release.members(["b1", "b2"].map(data)), &POLICY);
    let writer = start_writer(&east);
    let switch_over = |from: &Cluster, to: &Cluster| {
        to.until_following();
        from.site(&["switchover", "--yes"]);
        to.until_healthy();
        from.until_following();
        writer.goes_on();
    };

    for name in ["b2", "b1"] {
        replace_binary(&mut west, name, None, Cluster::until_following);
    }
    switch_over(&east, &west);
    switch_over(&west, &east);

    for name in ["a2", "a1"] {
        upgrade(&mut east, name);
    }
    switch_over(&east, &west);
    west.has_rows(&writer.stop());
}
