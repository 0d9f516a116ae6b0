//! `sempre plan`: checks, runs and rehearses recovery plans. The crate `sempre-plan` has the file
//! format and the runner, and this module executes the steps.

mod check;
mod child;
mod clients;
mod cluster;
mod copy;
mod relay;
mod report;
mod restore;
mod steps;
mod workspace;

use crate::{
    arguments::{PlanFile, PlanTask},
    connect::{self, GlobalOptions},
    member::daemon,
    terminal::{fail::Fail, output},
};
use check::Purpose;
use sempre_api::{
    codes,
    plan::{PlanMode, PlanReport, PlanState},
    units::show_time,
};
use sempre_member::clock::now_unix_ms;
use sempre_plan::{
    Journal, JournalError, Plan, Record,
    resume::{self, Request},
    say,
};
use serde_json::json;
use std::path::{self, Path, PathBuf};
use steps::Steps;
use workspace::Workspace;

const NOT_STARTED: &str = "no step was started";

/// Runs the command.
pub fn run(global: &GlobalOptions, task: PlanTask) -> Result<(), Fail> {
    match task {
        PlanTask::Check { file } => connect::block_on_threads(check(global, &file)),
        PlanTask::Run { plan, resume, skip, restart, no_check } => {
            let request = match () {
                () if resume => Request::Resume,
                () if skip => Request::Skip,
                () if restart => Request::Restart,
                () => Request::Default,
            };
            connect::block_on_threads(run_in_production(global, &plan, request, no_check))
        }
        PlanTask::Test { plan, scratch_dir } => {
            connect::block_on_threads(test(global, &plan, &scratch_dir))
        }
        PlanTask::Report { plan, all } => show_reports(global, &plan, all),
        PlanTask::ServeCopy(how) => copy::serve(global, how),
    }
}

fn unusable(file: &Path, problems: &[String]) -> Fail {
    let what = format!("the plan {} cannot be used", file.display());
    Fail::coded(codes::BAD_PLAN, what, problems.join("\n"))
}

/// The path without symbolic links, so that all names of a file share its state.
fn resolved(file: &Path) -> PathBuf {
    file.canonicalize().or_else(|_| path::absolute(file)).unwrap_or_else(|_| file.to_owned())
}

fn read(global: &GlobalOptions, file: &Path) -> Result<Plan, Fail> {
    let text = sempre_fs_util::read_input(file).map_err(|e| unusable(file, &[e.to_string()]))?;
    Plan::parse(&text, &resolved(file), &resolved(&global.config))
        .map_err(|problems| unusable(file, &problems))
}

impl PlanFile {
    fn state_dir(&self) -> PathBuf {
        self.state_dir.clone().unwrap_or_else(|| resolved(&self.file).with_added_extension("state"))
    }
}

fn journal_failed(what: &str, error: JournalError) -> Fail {
    let why = error.to_string();
    match error {
        JournalError::Busy(_) => Fail::coded(codes::PLAN_CONFLICT, what, why)
            .next("Wait until it has ended. `sempre plan report FILE` shows its progress."),
        JournalError::Damaged(_) => {
            Fail::new(what, why, "Remove that file's directory. The run cannot be resumed.")
        }
        JournalError::Io { .. } => {
            Fail::new(what, why, "Correct the cause, or name another directory with --state-dir.")
        }
    }
}

fn not_started(error: JournalError) -> Fail {
    journal_failed(NOT_STARTED, error)
}

async fn check(global: &GlobalOptions, file: &Path) -> Result<(), Fail> {
    let plan = read(global, file)?;
    let warnings = check::check(global, &plan, Purpose::Check).await.into_warnings(file)?;
    if global.json {
        let steps = plan.steps.iter().map(|step| json!({"name": step.name, "do": step.kind}));
        let steps: Vec<_> = steps.collect();
        output::print_json(&json!({"plan": plan.name, "steps": steps, "warnings": warnings}));
        return Ok(());
    }
    for (step, number) in plan.steps.iter().zip(1..) {
        output::print(&format!("{number:>3}. {}\n", step.name));
    }
    warn(&warnings);
    output::print(&format!("plan {} is valid\n", plan.name));
    Ok(())
}

fn warn(warnings: &[String]) {
    warnings.iter().for_each(|warning| say(&format!("warning: {warning}")));
}

fn new_record(plan: &Plan, mode: PlanMode) -> Record {
    Record::new(plan, mode, format!("{:016x}", rand::random::<u64>()), now_unix_ms())
}

async fn run_in_production(
    global: &GlobalOptions,
    how: &PlanFile,
    request: Request,
    no_check: bool,
) -> Result<(), Fail> {
    let plan = read(global, &how.file)?;
    let mut journal = Journal::open(&how.state_dir(), PlanMode::Run).map_err(not_started)?;
    let last =
        if request == Request::Restart { None } else { journal.last().map_err(not_started)? };
    let resumed = resume::decide(&plan, last.as_ref(), request, now_unix_ms())
        .map_err(|no| Fail::coded(codes::PLAN_CONFLICT, NOT_STARTED, no.why).next(no.next))?;
    let is_new = resumed.is_none();
    let mut record = resumed.unwrap_or_else(|| new_record(&plan, PlanMode::Run));
    if !no_check {
        let purpose = Purpose::Run { from: record.position(), has_begun: record.has_memo() };
        warn(&check::check(global, &plan, purpose).await.into_warnings(&how.file)?);
    }
    if is_new {
        journal.begin().map_err(not_started)?;
    } else {
        let (began, done) = (show_time(record.report.began_unix_ms), record.position());
        say(&format!("resuming the run of {began}; {done} of {} steps are done", plan.steps.len()));
    }
    execute(global, &plan, (&journal, &mut record), None).await
}

async fn test(global: &GlobalOptions, how: &PlanFile, scratch_dir: &Path) -> Result<(), Fail> {
    let plan = read(global, &how.file)?;
    let mut journal = Journal::open(&how.state_dir(), PlanMode::Test).map_err(not_started)?;
    let workspace = Workspace::create(scratch_dir).map_err(|error| {
        let why = format!("could not create a directory in {}: {error}", scratch_dir.display());
        Fail::usage(NOT_STARTED, why, "Name a writable directory with --scratch-dir.")
    })?;
    let mut record = new_record(&plan, PlanMode::Test);
    warn(&check::check(global, &plan, Purpose::Test).await.into_warnings(&how.file)?);
    journal.begin().map_err(not_started)?;
    execute(global, &plan, (&journal, &mut record), Some(workspace)).await
}

async fn execute(
    global: &GlobalOptions,
    plan: &Plan,
    (journal, record): (&Journal, &mut Record),
    workspace: Option<Workspace>,
) -> Result<(), Fail> {
    let mut steps = Steps::new(plan, workspace);
    let ran = sempre_plan::run(plan, (journal, record), &mut steps, daemon::signalled()).await;
    drop(steps);
    ran.map_err(|error| journal_failed("the plan was stopped", error))?;
    report::publish(plan, &record.report).await;
    global.print(&record.report, &report::text(&record.report));
    let index = record.position();
    let Some(step) = record.report.steps.get(index) else { return Ok(()) };
    let verb = if step.state == PlanState::Failed { "failed" } else { "was interrupted" };
    let what = format!("step {} ({}) {verb}", index + 1, step.name);
    let mut next = match record.report.mode {
        PlanMode::Run => "Correct the cause, and repeat the command to continue at this step.",
        PlanMode::Test => "Correct the cause, and repeat the test.",
    }
    .to_owned();
    if journal.log(index).metadata().is_ok_and(|log| log.len() > 0) {
        next += &format!("\nThe output of the step is in {}.", journal.log(index).display());
    }
    Err(Fail::coded(codes::PLAN_STEP_FAILED, what, &step.detail).next(next))
}

fn show_reports(global: &GlobalOptions, how: &PlanFile, all: bool) -> Result<(), Fail> {
    let (dir, what) = (how.state_dir(), "no report was found");
    let records = Journal::read_all(&dir).map_err(|error| journal_failed(what, error))?;
    let reports: Vec<PlanReport> = records.into_iter().map(|record| record.report).collect();
    match reports.first() {
        None => {
            let next = "`sempre plan test FILE` and `sempre plan run FILE` leave one.";
            return Err(Fail::new(what, format!("{} has none", dir.display()), next));
        }
        Some(latest) if !all => global.print(latest, &report::text(latest)),
        Some(_) if global.json => output::print_json(&json!({"reports": reports})),
        Some(_) => output::print(&Vec::from_iter(reports.iter().map(report::text)).join("\n")),
    }
    Ok(())
}
