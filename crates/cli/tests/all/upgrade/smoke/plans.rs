//! A recovery plan, its journal and its reports.

use crate::upgrade::released::{Release, V0_2_0, V0_3_0};
use sempre_api::plan::{PlanReports, PlanState};
use sempre_plan::{Journal, Plan, resume};
use sempre_test_support::released::{assert_preserved, assert_round_trip, read_json};
use std::{fs, path::Path};

#[test]
fn failed_run_resumes_after_its_completed_steps() {
    [V0_2_0, V0_3_0].into_iter().for_each(assert_resumes);
}

fn assert_resumes(release: Release) {
    let unpacked = release.unpack(&["plan"]);
    let root = unpacked.path().join("plan");
    let records = Journal::read_all(&root.join("journal")).unwrap();
    let [run, test] = &records[..] else { panic!("{records:?}") };
    assert_preserved(run, &read_json(&root.join("journal/run-1/record.json")));
    assert_preserved(test, &read_json(&root.join("journal/test-1/record.json")));

    let text = fs::read_to_string(root.join("plan.toml")).unwrap();
    let plan =
        Plan::parse(&text, Path::new("/srv/sempre/plan.toml"), Path::new("/srv/sempre/a1.toml"));
    let now = run.report.updated_unix_ms;
    let resumed = resume::decide(&plan.unwrap(), Some(run), resume::Request::Default, now);
    let steps = resumed.unwrap().unwrap().report.steps;
    let passed: Vec<_> = steps.iter().map(|step| step.state == PlanState::Passed).collect();
    assert_eq!(passed, [true, true, true, true, false]);
}

#[test]
fn reports_keep_every_field() {
    for (release, member) in [(V0_2_0, "east"), (V0_3_0, "backups")] {
        let unpacked = release.unpack(&["members"]);
        let root = unpacked.path().join("members").join(member);
        assert_round_trip::<PlanReports>(&read_json(&root.join("plan-reports.json")));
    }
}
