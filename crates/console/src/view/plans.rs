//! The Plans page: the reports of recovery plans, with the time of each step.

use super::{
    View,
    parts::{ago, capitalized, fact, meter, prose, table},
};
use maud::{Html, ToHtml, html};
use sempre_api::{
    plan::{PlanMode, PlanReport, PlanState, StepReport},
    units::{show_ms, show_time_short},
};

pub fn render(view: &View, reports: &[PlanReport]) -> Html {
    html! {
        div.heading {
            h1 { "Recovery plans" }
            p { "The RTO is the time that a recovery took. The RPO is the time span of lost changes." }
        }
        div {
            @for report in reports { (card(view, report)) }
            @if reports.is_empty() {
                section.card { p.empty {
                    "This member has no report. " code { "sempre plan test FILE" }
                    " rehearses a plan and leaves one."
                } }
            }
        }
    }
}

fn class(state: PlanState) -> &'static str {
    match state {
        PlanState::Passed => "good",
        PlanState::Failed | PlanState::Interrupted => "bad",
        PlanState::Skipped => "warn",
        PlanState::Pending | PlanState::Running => "note",
    }
}

fn card(view: &View, report: &PlanReport) -> Html {
    let longest = report.steps.iter().filter_map(|step| step.took_ms).max().unwrap_or(0);
    let row = |(index, step): (usize, &StepReport)| {
        [
            html! { (index + 1) ". " (step.name) p.note { (prose(&step.detail)) } },
            html! { span class=(class(step.state)) { (capitalized(step.state.name())) } },
            html! { @if let Some(ms) = step.took_ms { (show_ms(ms)) (meter(ms, longest)) } },
            step.rpo_text().to_html(),
        ]
    };
    let (mode, subject) = match report.mode {
        PlanMode::Run => ("Run", "in production"),
        PlanMode::Test => ("Test", "in a rehearsal"),
    };
    let state = html! { span class=(class(report.state)) { (capitalized(report.state.name())) } };
    let count = |state| report.steps.iter().filter(|step| step.state == state).count();
    let steps = html! {
        (count(PlanState::Passed)) " of " (report.steps.len()) " steps passed"
        @if count(PlanState::Skipped) > 0 { ", " (count(PlanState::Skipped)) " skipped" }
    };
    let began = html! {
        (show_time_short(report.began_unix_ms)) @if report.resumed > 0 { ", resumed" }
    };
    html! {
        section.card.plan {
            h2 { (report.plan) span.tag { (mode) } }
            dl.facts {
                (fact("Result", state, steps))
                (fact("RTO", report.rto_text(), subject))
                (fact("RPO", report.rpo_text(), subject))
                (fact("Began", ago(view, report.began_unix_ms), began))
            }
            (table(["Step", "Result", "#Duration", "#RPO"], report.steps.iter().enumerate().map(row)))
        }
    }
}
