//! Runs units, and appends each result to the journal as soon as it is known.
//!
//! Stages with real servers spend much of their time waiting. The commands of the full tier that
//! only compute run concurrently with them, at the lowest priority. The quick tier has no such stage,
//! because any other load on the machine would starve it.

use super::{
    journal::Journal,
    needs, nextest,
    unit::{Tier, Unit, Work},
};
use crate::project;
use anyhow::{Context, Result, anyhow, ensure};
use std::{
    collections::BTreeMap,
    fs::{self, Permissions},
    io::{self, BufRead, BufReader},
    os::unix::{fs::PermissionsExt, process::CommandExt},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread,
    time::Instant,
};

/// Runs the units, and returns the duration of each stage in seconds.
pub fn run_all(units: &[&Unit], journal: &Journal) -> Result<Vec<(String, f64)>> {
    let (computing, serving): (Vec<&Unit>, Vec<&Unit>) = units
        .iter()
        .partition(|unit| matches!(unit.work, Work::Command(_)) && unit.tier != Tier::Quick);
    let (templates, mut remover) = templates_directory()?;
    let (computed, served) = thread::scope(|scope| {
        let computed = scope.spawn(|| {
            // Applies to this thread and to the processes that it starts.
            let _ = rustix::process::nice(19);
            run_stages(computing, journal, &templates)
        });
        let served = run_stages(serving, journal, &templates);
        (computed.join(), served)
    });
    remover.wait()?;
    Ok([computed.map_err(|_| anyhow!("a stage panicked"))??, served?].concat())
}

/// A directory for the tests' prepared data directories, and a process that removes it when its
/// input is closed. That also happens if this process is killed.
fn templates_directory() -> Result<(PathBuf, Child)> {
    let path = tempfile::Builder::new().prefix("sempre-templates").tempdir_in("/tmp")?.keep();
    fs::set_permissions(&path, Permissions::from_mode(0o755))?;
    let mut remover = Command::new("sh");
    remover.args(["-c", "cat; rm -rf \"$0\""]).arg(&path).stdin(Stdio::piped()).process_group(0);
    Ok((path, remover.spawn()?))
}

fn run_stages(
    mut units: Vec<&Unit>,
    journal: &Journal,
    templates: &Path,
) -> Result<Vec<(String, f64)>> {
    let mut times = Vec::new();
    while let Some(&first) = units.first() {
        let stage: Vec<&Unit> = units.extract_if(.., |unit| unit.stage == first.stage).collect();
        println!("==== {}: {} units", first.stage, stage.len());
        let began = Instant::now();
        run_stage(&stage, journal, templates)?;
        times.push((first.stage.clone(), began.elapsed().as_secs_f64()));
    }
    Ok(times)
}

fn run_stage(units: &[&Unit], journal: &Journal, templates: &Path) -> Result<()> {
    // The names of the units, by the text that ends their status lines.
    let mut expected = BTreeMap::new();
    let mut batch = None;
    for unit in units {
        match &unit.work {
            Work::Command(command) => run_command(&unit.name, command(), journal)?,
            Work::Lab(options) => run_command(&unit.name, lab(options), journal)?,
            Work::Test { binary, test, server } => {
                let command = batch.get_or_insert_with(|| nextest::run(*server));
                command.arg("-E").arg(format!("binary_id(={binary}) & test(={test})"));
                expected.insert(format!("{binary} {test}"), unit.name.as_str());
            }
            Work::Fault { options, fault } => {
                batch.get_or_insert_with(|| lab(options)).args(["--fault", fault]);
                expected.insert(fault.to_string(), unit.name.as_str());
            }
        }
    }
    let Some(mut command) = batch else { return Ok(()) };
    command.env("SEMPRE_TEST_TEMPLATES", templates);
    run_batch(command, expected, journal)
}

/// The lab, directly as root or through sudo, with the binary of the other tests.
fn lab(options: &str) -> Command {
    let built = project::target_dir().join("debug");
    let mut command = Command::new(built.join("xtask"));
    if !rustix::process::geteuid().is_root() {
        let kept = "--preserve-env=SEMPRE_PG_BIN,SEMPRE_MARIADB_BIN,SEMPRE_MYSQL_BIN,\
                    SEMPRE_NDB_BIN,SEMPRE_MONGODB_BIN,SEMPRE_PYMONGO_PYTHON,SEMPRE_DRIVERS";
        command = Command::new("sudo");
        command.args(["--non-interactive", kept]).arg(built.join("xtask"));
    }
    let binary = std::env::var_os("SEMPRE_BINARY").map_or(built.join("sempre"), PathBuf::from);
    command.args(options.split(' ')).arg("--binary").arg(binary);
    command
}

/// Runs a command that is one unit. Its output is shown only if it fails.
fn run_command(name: &str, mut command: Command, journal: &Journal) -> Result<()> {
    let began = Instant::now();
    let mut output = format!("$ {command:?}\n");
    command.envs(needs::environment());
    let passed = for_each_line(command, |line| {
        output.extend([line, "\n"]);
        Ok(())
    })?;
    if !passed {
        print!("{output}");
    }
    print_status(name, passed, began);
    journal.append(name, passed, began.elapsed().as_secs_f64())
}

/// Runs a command that prints a status line for each unit. A unit without one has not run.
fn run_batch(
    command: Command,
    mut expected: BTreeMap<String, &str>,
    journal: &Journal,
) -> Result<()> {
    let mut failed = None;
    for_each_line(command, |line| {
        println!("{line}");
        // nextest reports the tests that a signal ends as failures. They must run again.
        ensure!(!line.starts_with("  Cancelling due to"), "the tests were interrupted");
        let Some((key, passed, seconds)) = parse_status(line) else {
            failed.into_iter().for_each(|name| journal.explain(name, line));
            return Ok(());
        };
        let name = expected.remove(key);
        failed = name.filter(|_| !passed);
        name.map_or(Ok(()), |name| journal.append(name, passed, seconds))
    })?;
    Ok(())
}

/// Passes on each line of a command's output and errors. Returns whether the command succeeded.
fn for_each_line(mut command: Command, mut handle: impl FnMut(&str) -> Result<()>) -> Result<bool> {
    let (reader, writer) = io::pipe()?;
    let child = command.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer).spawn();
    let mut child =
        child.with_context(|| format!("could not start {:?}", command.get_program()))?;
    // The command holds the writing end of the pipe.
    drop(command);
    let mut terminator = terminator(&child)?;
    for line in BufReader::new(reader).split(b'\n') {
        handle(&String::from_utf8_lossy(&line?))?;
    }
    terminator.kill()?;
    terminator.wait()?;
    Ok(child.wait()?.success())
}

/// A process that terminates `child` when its input is closed, as it is if this process is killed.
/// It shares the process group, so that Ctrl-C does not cause a second signal.
fn terminator(child: &Child) -> io::Result<Child> {
    let mut command = Command::new("sh");
    command.args(["-c", "read -r _; kill \"$0\"", &child.id().to_string()]);
    command.stdin(Stdio::piped()).stderr(Stdio::null()).spawn()
}

/// Prints the result of a unit in the format of nextest.
pub fn print_status(name: &str, passed: bool, began: Instant) {
    let (status, seconds) = (if passed { "PASS" } else { "FAIL" }, began.elapsed().as_secs_f64());
    let line = format!("{status:>12} [{seconds:8.3}s] {name}\n");
    eprint!("{line}");
}

/// Parses `PASS [   1.250s] (3/20) NAME`, where the counter is optional.
fn parse_status(line: &str) -> Option<(&str, bool, f64)> {
    let (status, rest) = line.split_once(" [")?;
    let (seconds, rest) = rest.split_once("s] ")?;
    let name = rest.split_once(") ").map_or(rest, |(_, name)| name);
    // `LEAK` is a test that passed while a child process still had its output open.
    Some((name.trim(), matches!(status.trim(), "PASS" | "LEAK"), seconds.trim().parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_units_with_a_final_status_line_get_a_result() {
        let lines = "        SLOW [> 60.000s] (───) b slow\n        PASS [  61.500s] ( 1/10) b slow\n\
                     TIMEOUT [ 480.0s] b hung\nFAIL + LEAK [ 1.0s] b bad\n\
                     log\nthread panicked at a.rs\nwhy\nPASS [ 1.0s] b bad\n\
                     PASS [ 1.0s] b unknown";
        let mut command = Command::new("echo");
        command.arg(lines);
        let directory = tempfile::tempdir().unwrap();
        let journal = Journal::open(directory.path(), "source", "").unwrap();
        let expected = ["slow", "hung", "bad", "silent"].map(|name| (format!("b {name}"), name));
        run_batch(command, expected.into(), &journal).unwrap();
        run_command("false", Command::new("false"), &journal).unwrap();
        let results = journal.into_appended();
        let seen: Vec<_> = results.values().map(|r| (r.unit.as_str(), r.passed)).collect();
        assert_eq!(seen, [("bad", false), ("false", false), ("hung", false), ("slow", true)]);
        assert_eq!(results["slow"].seconds, 61.5);
        assert_eq!(results["bad"].reason, ["thread panicked at a.rs", "why"]);
    }

    #[test]
    fn command_is_terminated_when_the_runner_ends() {
        let mut child = Command::new("sleep").arg("60").spawn().unwrap();
        // `wait` closes the input.
        terminator(&child).unwrap().wait().unwrap();
        assert_eq!(child.wait().unwrap().code(), None);
    }

    #[test]
    fn interrupted_test_gets_no_result() {
        let mut command = Command::new("echo");
        command.arg("  Cancelling due to interrupt: 1 test still running\nSIGINT [ 5.8s] b test");
        let directory = tempfile::tempdir().unwrap();
        let journal = Journal::open(directory.path(), "source", "").unwrap();
        assert!(run_batch(command, [("b test".into(), "test")].into(), &journal).is_err());
        assert!(journal.into_appended().is_empty());
    }
}
