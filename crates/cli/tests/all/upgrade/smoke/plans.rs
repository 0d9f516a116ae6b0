//! A recovery plan, its journal and its reports.

use crate::upgrade::released::V0_2_0;
use sempre_api::plan::{PlanReports, PlanState};
use sempre_plan::{Journal, Plan, resume};
use sempre_test_support::released::{assert_preserved, assert_round_trip, read_json};
use std::{fs, path::Path};

#[test]
fn failed_run_of_0_2_0_resumes_after_its_completed_steps() {
    let unpacked = V0_2_0.unpack(&["plan"]);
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
fn reports_of_0_2_0_keep_every_field() {
    let unpacked = V0_2_0.unpack(&["members"]);
    let reports = read_json(&unpacked.path().join("members/east/plan-reports.json"));
    assert_round_trip::<PlanReports>(&reports);
}
