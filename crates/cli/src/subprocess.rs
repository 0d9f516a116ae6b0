//! Runs other commands and programs. The commands are processes of their own, because they give
//! up root.

use crate::terminal::{fail::Fail, output::IN_SETUP_VARIABLE};
use serde_json::Value;
use std::{
    ffi::OsStr,
    io::Write,
    path::Path,
    process::{Command, Output, Stdio},
};

const AGAIN: &str = "Correct the cause, and repeat the command. It continues where it stopped.";

fn output(command: &mut Command) -> Result<Output, Fail> {
    let what = format!("{} could not be run", command.get_program().display());
    command.stdin(Stdio::null()).output().map_err(|error| Fail::new(what, error.to_string(), AGAIN))
}

fn own(config: &Path, arguments: &[impl AsRef<OsStr>]) -> Result<Output, Fail> {
    let mut command = Command::new("/proc/self/exe");
    command.env(IN_SETUP_VARIABLE, "1");
    output(command.arg("--json").arg("--config").arg(config).args(arguments))
}

fn failure(output: &Output) -> Fail {
    let text = String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned();
    let found = text.lines().rev().find_map(|line| serde_json::from_str::<Value>(line).ok());
    let error = found.map(|it| it["error"].clone()).unwrap_or_default();
    let field = |key: &str, default: &str| error[key].as_str().unwrap_or(default).to_owned();
    let mut fail =
        Fail::new(field("what", "a step failed"), field("why", text.trim()), field("next", AGAIN));
    fail.exit = output.status.code().and_then(|code| code.try_into().ok()).unwrap_or(fail.exit);
    fail
}

/// Runs a command of sempre, and shows its messages except the advice on further commands.
pub fn sempre(config: &Path, arguments: &[impl AsRef<OsStr>]) -> Result<(), Fail> {
    let output = own(config, arguments)?;
    if !output.status.success() {
        return Err(failure(&output));
    }
    eprint!("{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// The JSON result of a command of sempre with a config file that is not written yet.
pub fn query(config: &str, arguments: &[&str]) -> Result<Value, Fail> {
    let file = tempfile::NamedTempFile::new()
        .and_then(|mut it| it.write_all(config.as_bytes()).map(|()| it));
    let file =
        file.map_err(|it| Fail::new("no temporary file was created", it.to_string(), AGAIN))?;
    let output = own(file.path(), arguments)?;
    let first = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>().next();
    first
        .and_then(Result::ok)
        .filter(|it| it.get("error").is_none())
        .ok_or_else(|| failure(&output))
}

/// Runs a program of the system.
pub fn system(program: &str, arguments: &[&str]) -> Result<(), Fail> {
    let output = output(Command::new(program).args(arguments))?;
    let (what, why) = (
        format!("`{program} {}` failed", arguments.join(" ")),
        String::from_utf8_lossy(&output.stderr),
    );
    if output.status.success() { Ok(()) } else { Err(Fail::new(what, why.trim(), AGAIN)) }
}

/// `--name=value`, if there is a value.
pub fn option(name: &str, value: Option<impl std::fmt::Display>) -> Option<String> {
    value.map(|value| format!("--{name}={value}"))
}
