//! Messages between members, between sites, and between an agent and its guard or a command.
//!
//! Peers run 0.4.0 or later. A guard can be of any release, because it outlives its agent.

use super::V0_4_0_FINAL;
use crate::upgrade::released::{V0_1_0, V0_2_0, V0_3_0, V0_4_0};
use sempre_api::{Status, operations::OperationList, replays::Replays};
use sempre_decide::agent::heartbeat;
use sempre_guard::{GuardStatus, Request};
use sempre_model::{
    backup::machines::MachineReport,
    claim::{Claim, Inquiry},
    site::{SiteDescription, SiteReport},
};
use sempre_route::TableAnswer;
use sempre_test_support::released::{assert_round_trip, assert_state_file};

#[test]
fn heartbeats_keep_every_field() {
    let releases = [V0_4_0, V0_4_0_FINAL];
    for line in releases.iter().flat_map(|release| release.json_lines("heartbeats.jsonl")) {
        match line.get("granted") {
            None => assert_round_trip::<heartbeat::Heartbeat>(&line),
            Some(_) => assert_round_trip::<heartbeat::Answer>(&line),
        }
    }
}

#[test]
fn site_reports_keep_every_field() {
    for line in V0_4_0_FINAL.json_lines("site-reports.jsonl") {
        assert_round_trip::<SiteReport>(&line["report"]);
        assert_round_trip::<Option<SiteDescription>>(&line["description"]);
    }
}

#[test]
fn identity_claims_keep_every_field() {
    for line in V0_4_0_FINAL.json_lines("identity-claims.jsonl") {
        match line.get("claim") {
            None => assert_round_trip::<Claim>(&line),
            Some(_) => assert_round_trip::<Inquiry>(&line),
        }
    }
}

#[test]
fn statuses_and_operation_lists_keep_every_field() {
    for release in [V0_4_0, V0_4_0_FINAL] {
        release.json_lines("statuses.jsonl").iter().for_each(assert_round_trip::<Status>);
    }
    V0_4_0.json_lines("operations.jsonl").iter().for_each(assert_round_trip::<OperationList>);
}

#[test]
fn routing_tables_replay_counts_and_machine_reports_keep_every_field() {
    assert_state_file::<TableAnswer>(V0_4_0.commit, "routing-table");
    assert_state_file::<Replays>(V0_4_0.commit, "replays");
    assert_state_file::<MachineReport>(V0_4_0.commit, "machine-report");
}

#[test]
fn guard_messages_keep_every_field() {
    for release in [V0_1_0, V0_2_0, V0_3_0, V0_4_0_FINAL] {
        let requests = release.json_lines("guard-requests.jsonl");
        assert_eq!(requests[0]["hello"]["protocol"], sempre_guard::PROTOCOL);
        for line in &requests[1..] {
            assert_round_trip::<Request>(&line["request"]);
        }
        for line in release.json_lines("guard-answers.jsonl") {
            assert_round_trip::<GuardStatus>(&line["status"]);
        }
    }
}
