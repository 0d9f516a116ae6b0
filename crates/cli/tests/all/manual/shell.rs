//! Test fixture: the terminal in which a reader types the commands of a page.

use crate::common::{Background, cluster::Cluster, sempre_at};
use std::{
    fs,
    io::Write,
    path::Path,
    process::{Command, Stdio},
};

/// A program that finds the binary under test and this config file, and runs next to that file.
fn environment(program: &str, config: &Path) -> Command {
    let path = format!("{}:{}", binary_dir().display(), std::env::var("PATH").unwrap());
    let mut command = sempre_at(program.as_ref());
    command.env("PATH", path).env("SEMPRE_CONFIG", config).current_dir(config.parent().unwrap());
    command
}

pub fn binary_dir() -> &'static Path {
    Path::new(crate::common::binary()).parent().unwrap()
}

/// Runs commands that must succeed, answers one question with "y", and returns standard output.
#[track_caller]
pub fn terminal(config: &Path, commands: &str) -> String {
    let dir = tempfile::tempdir().unwrap();
    let script =
        format!("set -eo pipefail; {{ {commands}\n}} >'{0}/out' 2>'{0}/err'", dir.path().display());
    let mut command = environment("script", config);
    command.args(["--quiet", "--return", "--command", &script, "/dev/null"]);
    command.env("SHELL", "/bin/bash").stdin(Stdio::piped()).stdout(Stdio::null());
    let mut child = command.spawn().unwrap();
    let mut keyboard = child.stdin.take().unwrap();
    // A command that asks nothing may have ended already.
    let _ = keyboard.write_all(b"y\n");
    let status = child.wait().unwrap();
    let [out, err] = ["out", "err"].map(|name| fs::read_to_string(dir.path().join(name)).unwrap());
    eprintln!("$ {commands}\n{out}{err}");
    assert!(status.success(), "{commands}: {err}");
    out
}

impl Cluster {
    /// Runs each line on a member, and returns the output. The fixture takes the place of systemd.
    #[track_caller]
    pub fn sh(&mut self, member: &str, commands: &str) -> String {
        let mut output = String::new();
        for line in commands.lines() {
            match line {
                "systemctl stop sempre" => self.stop_agent(member),
                "systemctl start sempre" | "sempre run" => self.run(member),
                _ => output += &terminal(&self.member(member).config, line),
            }
        }
        output
    }
}

/// Runs a command line until the result is dropped.
pub fn background(config: &Path, line: &str) -> Background {
    let mut command = environment("bash", config);
    Background(command.args(["-c", &format!("exec {line}")]).stdin(Stdio::null()).spawn().unwrap())
}
