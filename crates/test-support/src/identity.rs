//! The names and certificates of members.

use sempre_model::MemberId;
use sempre_net::{Authority, Identity};
use std::{sync::LazyLock, time::Duration};

pub fn member(name: &str) -> MemberId {
    MemberId::new(name).unwrap()
}

/// The CA of the test cluster.
pub fn authority() -> &'static Authority {
    static AUTHORITY: LazyLock<Authority> =
        LazyLock::new(|| Authority::new("tests", "0123456789abcdef").unwrap());
    &AUTHORITY
}

/// A member's key and certificate.
pub fn identity(authority: &Authority, name: &str, lifetime: Duration) -> Identity {
    let addresses = ["127.0.0.1", "localhost"].map(String::from);
    Identity::issue_for(authority, &member(name), &addresses, lifetime).unwrap()
}
