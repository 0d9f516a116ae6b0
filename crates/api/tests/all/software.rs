//! The warnings about members with different software.

use crate::common::{change_database, silence, snapshot};
use sempre_api::{Snapshot, status::status};
use sempre_model::software::Software;

fn install(snapshot: &mut Snapshot, name: &str, [libc, icu, extensions]: [&str; 3]) {
    let [libc, icu, extensions] = [libc, icu, extensions].map(|text| Some(text.to_owned()));
    change_database(snapshot, name, |d| d.software = Some(Software { libc, icu, extensions }));
}

fn warnings(snapshot: &Snapshot) -> Vec<String> {
    status(snapshot).oddities.into_iter().map(|warning| warning.what).collect()
}

#[test]
fn each_difference_is_named_and_an_unknown_value_is_no_difference() {
    let mut snapshot = snapshot("m1");
    install(&mut snapshot, "m1", ["2.36", "153.120", "a 1,b 1,c 1,d 1,e 1,f 1,g 1"]);
    assert_eq!(warnings(&snapshot), [""; 0]);
    install(&mut snapshot, "m2", ["2.27", "153.14", ""]);
    assert_eq!(
        warnings(&snapshot),
        [
            "the members have different versions of the libc collations: m1 has 2.36, m2 has 2.27",
            "the members have different versions of the ICU collations: m1 has 153.120, m2 has 153.14",
            "m2 lacks extensions or plugins that another member has: a 1, b 1, c 1, d 1, e 1 and 2 more",
        ]
    );
}

#[test]
fn server_versions_are_compared_while_the_member_is_reachable() {
    let mut snapshot = snapshot("m1");
    change_database(&mut snapshot, "m2", |d| d.version_num = Some(150_001));
    let is_named = |snapshot: &Snapshot| warnings(snapshot).concat().contains("m2 has 150001");
    assert!(is_named(&snapshot));
    silence(&mut snapshot, "m2", 60_000);
    assert!(!is_named(&snapshot));
}
