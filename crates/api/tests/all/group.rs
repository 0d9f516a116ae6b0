//! What is odd about databases that form a group is said with its reason.

use crate::{
    common::{change_database, change_record, snapshot},
    rest::rig,
};
use sempre_api::{Oddity, Snapshot, status::status};
use sempre_model::{GroupView, Topology};

/// The cluster as a group, whose primary says this of it.
fn group(view: GroupView) -> Snapshot {
    let mut snapshot = snapshot("m1");
    change_record(&mut snapshot, |record| {
        record.cluster.as_mut().unwrap().topology = Topology::Group;
    });
    change_database(&mut snapshot, "m1", |database| database.group = Some(view));
    snapshot
}

fn odd(snapshot: &Snapshot, what: &str) -> Option<Oddity> {
    status(snapshot).oddities.into_iter().find(|oddity| oddity.what.contains(what))
}

#[test]
fn a_primary_without_the_majority_of_its_group_says_why_it_takes_no_writes() {
    let whole = GroupView { ready: true, size: 3, ..GroupView::default() };
    assert_eq!(odd(&group(whole), "no writes"), None);
    let alone = GroupView { ready: false, size: 1, ..GroupView::default() };
    let found = odd(&group(alone), "no writes").unwrap();
    assert!(found.what.contains("m1") && found.why.contains("1 of 3 databases"), "{found:?}");
}

#[test]
fn commits_that_wait_for_a_slow_member_are_odd_once_they_do_so_for_long() {
    let held_up = |held_up| GroupView { ready: true, size: 3, held_up, ..GroupView::default() };
    assert_eq!(odd(&group(held_up(100)), "held up"), None);
    let found = odd(&group(held_up(250)), "held up").unwrap();
    assert!(found.what.contains("25 %"), "{found:?}");
}

/// The lab took such a cluster for whole, and cut off a second member.
#[tokio::test]
async fn a_member_that_does_not_know_yet_that_it_was_expelled_is_not_shown_as_well() {
    let saying = |sizes: [u32; 3]| {
        let mut snapshot = group(GroupView::default());
        for (name, size) in ["m1", "m2", "m3"].into_iter().zip(sizes) {
            let view = GroupView { ready: true, size, ..GroupView::default() };
            change_database(&mut snapshot, name, |database| database.group = Some(view));
        }
        snapshot
    };
    let expelled = saying([2, 2, 3]);
    assert!(odd(&expelled, "goes on without").unwrap().what.ends_with("m3"));
    let states = status(&expelled).members.into_iter().map(|member| member.state);
    assert_eq!(states.take(3).collect::<Vec<_>>(), ["running", "streaming", "out of the group"]);
    let rig = rig("m1");
    rig.agent.change(|snapshot| *snapshot = expelled);
    let members = &rig.get("/cluster").await["members"];
    assert_eq!([&members[1]["state"], &members[2]["state"]], ["streaming", "running"]);
    // All are in it; one of them is the first to miss another.
    for sizes in [[3, 3, 3], [2, 3, 3]] {
        assert_eq!(odd(&saying(sizes), "goes on without"), None, "{sizes:?}");
    }
}
