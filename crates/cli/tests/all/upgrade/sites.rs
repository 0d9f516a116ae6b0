//! The rolling upgrade of a pair of sites.

use crate::{
    common::cluster::{Cluster, data},
    upgrade::{
        released::{PROGRAM_0_4_0, replace_binary, upgrade},
        rolling::start_writer,
    },
};

#[test]
#[ignore = "needs release 0.4.0"]
fn upgrade_with_site_switchovers_between_versions_loses_no_row() {
    let mut east = Cluster::start(PROGRAM_0_4_0.members(["a1", "a2"].map(data)), &[]);
    let mut west = east.standby_site(PROGRAM_0_4_0.members(["b1", "b2"].map(data)), &[]);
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
