//! Joins with invalid tokens or duplicate members.

use crate::{
    bad_input::rig::Member,
    common::{cluster::witness, until},
};
use std::{
    fs,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

fn token(member: &Member, ttl: &str) -> String {
    member.sempre(&["token", "--ttl", ttl]).ok().out.trim().to_owned()
}

#[test]
fn token_admits_exactly_one_member() {
    let first = Member::new("m1").serving(&[]);
    let second = Member::with(witness("m2"));
    let third = Member::with(witness("m3"));

    // Malformed tokens are refused without any network request.
    let good = token(&first, "10min");
    let cut = &good[..good.len() - 5];
    let flipped = good.replace(&good[40..44], "AAAA");
    for bad in
        ["", " ", "x", "sempre-join-1.", "sempre-join-9.abc", cut, &flipped, &good.repeat(99)]
    {
        second.sempre(&["join", bad]).refused(2, "SEMPRE-0040", &["token"]);
    }
    assert!(!second.dir.join("member.json").exists());

    // A token that was already used.
    second.sempre(&["join", &good]).ok();
    third.sempre(&["join", &good]).refused(
        3,
        "SEMPRE-0041",
        &["already used by m2", "sempre token"],
    );

    // This directory already has a member.
    let next = token(&first, "10min");
    second.sempre(&["join", &next]).refused(3, "SEMPRE-0042", &["m2", "already"]);
    second.sempre(&["init"]).refused(3, "SEMPRE-0042", &["m2", "already"]);

    // The cluster already has a member of this name.
    let twin = Member::with(witness("m2"));
    twin.sempre(&["join", &next]).refused(3, "SEMPRE-0042", &["m2", "sempre remove"]);

    // An expired token.
    let short = first.sempre(&["token", "--ttl", "1s", "--json"]).ok().out.clone();
    let short: serde_json::Value = serde_json::from_str(&short).unwrap();
    let ends = UNIX_EPOCH + Duration::from_millis(short["expires_unix_ms"].as_u64().unwrap());
    until("it expires", || (SystemTime::now() > ends).then_some(()));
    let short = short["token"].as_str().unwrap();
    third.sempre(&["join", short]).refused(3, "SEMPRE-0040", &["expired", "sempre token"]);

    // A refusal does not consume the token, so a valid join can still use it.
    third.sempre(&["join", &next]).ok();
    let names: Vec<String> = first.status().unwrap()["members"]
        .as_array()
        .unwrap()
        .iter()
        .map(|member| member["name"].as_str().unwrap().to_owned())
        .collect();
    assert_eq!(names, ["m1", "m2", "m3"]);
}

#[test]
fn join_whose_answer_was_lost_is_repeated_only_by_the_same_machine() {
    let first = Member::new("m1").serving(&[]);
    let second = Member::with(witness("m2"));
    let good = token(&first, "10min");
    let (identity, key) = (second.dir.join("member.json"), second.dir.join("tls/join.json"));

    // An attempt that reaches no member leaves its key. Nothing listens on the port of m2 yet.
    let mut unreachable: sempre_net::JoinToken = good.parse().unwrap();
    unreachable.addresses = vec![second.addresses()[3].1.to_string()];
    second.sempre(&["join", &unreachable.to_string()]).refused(4, "SEMPRE-0060", &[]);
    let kept = second.dir.join("tls/kept");
    fs::hard_link(&key, &kept).unwrap();
    second.sempre(&["join", &good]).ok();
    assert!(!key.exists());
    let joined = fs::read_to_string(&identity).unwrap();

    // Another machine with the same name and addresses lacks the key.
    fs::remove_file(&identity).unwrap();
    second.sempre(&["join", &good]).refused(3, "SEMPRE-0041", &["already used by m2"]);

    // A machine that got no answer has the key, and no identity.
    fs::rename(&kept, &key).unwrap();
    second.sempre(&["join", &good]).ok();
    assert_eq!(fs::read_to_string(&identity).unwrap(), joined);
}

#[test]
fn a_token_of_another_cluster_is_refused() {
    let here = Member::new("a1").serving(&[]);
    let there = Member::new("b1").serving(&[]);
    let newcomer = Member::with(witness("x1"));
    // A token of `here` with the addresses of `there`.
    let mut token: sempre_net::JoinToken = token(&here, "10min").parse().unwrap();
    let mut other: sempre_net::JoinToken = self::token(&there, "10min").parse().unwrap();
    token.addresses.clone_from(&other.addresses);
    newcomer.sempre(&["join", &token.to_string()]).refused(
        3,
        "SEMPRE-0044",
        &["another cluster", &other.addresses[0]],
    );
    // A token of `there` with the secret of `here`.
    other.secret = token.secret.clone();
    newcomer.sempre(&["join", &other.to_string()]).refused(3, "SEMPRE-0040", &["unknown"]);
    // No member listens at the address.
    other.addresses = vec![format!("{}:1", there.address)];
    newcomer.sempre(&["join", &other.to_string()]).refused(4, "SEMPRE-0060", &["refused"]);
    for member in [&here, &there] {
        assert_eq!(member.status().unwrap()["members"].as_array().unwrap().len(), 1);
    }
}
