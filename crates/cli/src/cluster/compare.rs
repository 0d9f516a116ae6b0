//! `sempre compare`. An agent runs the comparison; the command starts and watches it.

use crate::{
    arguments::cluster::CompareArgs,
    connect::GlobalOptions,
    terminal::{Progress, fail::Fail},
};
use sempre_api::{
    codes,
    compare::{CompareFinding, CompareOptions, CompareReport, CompareRequest, CompareVerdict},
};

/// Every this many polls, the progress is also printed without a terminal.
const POLLS_PER_LINE: u32 = 10;

/// Runs the command.
pub async fn run(global: &GlobalOptions, arguments: CompareArgs) -> Result<(), Fail> {
    let CompareArgs { database, table, quick, duty } = arguments;
    let options = CompareOptions { database, table, quick, duty_percent: Some(duty) };
    let report = wait(global, options).await?;
    global.print(&report, &render(&report));
    match (report.differences.first(), report.undecided.first()) {
        (Some(first), _) => {
            Err(Fail::coded(codes::DATA_DIFFERS, "the members differ", line(first)))
        }
        (_, Some(first)) => {
            Err(Fail::coded(codes::COMPARE_INCOMPLETE, "the comparison is incomplete", line(first)))
        }
        _ => Ok(()),
    }
}

async fn wait(global: &GlobalOptions, options: CompareOptions) -> Result<CompareReport, Fail> {
    let mut client = global.client()?;
    let mut report = client.compare(&CompareRequest::Start { options }).await?;
    let progress = (!global.json).then(|| Progress::start("comparing"));
    for polls in 1_u32.. {
        report = client.compare(&CompareRequest::Poll { id: report.id }).await?;
        if report.verdict != CompareVerdict::Running {
            break;
        }
        let CompareReport { tables, tables_listed, rows, current, .. } = &report;
        let text = format!("table {tables} of {tables_listed}, {rows} rows so far: {current}");
        match &progress {
            Some(progress) if polls.is_multiple_of(POLLS_PER_LINE) => progress.step(text),
            Some(progress) => progress.note(text),
            None => {}
        }
    }
    Ok(report)
}

fn line(CompareFinding { member, object, detail }: &CompareFinding) -> String {
    let on = member.as_ref().map(|member| format!(" on {member}")).unwrap_or_default();
    format!("{object}{on}: {detail}").replace(char::is_control, " ")
}

fn render(report: &CompareReport) -> String {
    let lists = [
        ("not compared", &report.not_compared),
        ("undecided", &report.undecided),
        ("different", &report.differences),
    ];
    let mut text = String::new();
    for (title, findings) in lists {
        text.extend(findings.iter().map(|finding| format!("{title}: {}\n", line(finding))));
    }
    format!("{text}{}\n", report.summary())
}
