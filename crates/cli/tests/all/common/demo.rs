//! Test fixture: a running `sempre demo --json`.

use super::{base_port, processes_below, run, sempre, timers::PATIENT, told, until};
use serde_json::Value;
use std::{
    fs,
    io::{BufRead, BufReader, Read, Write},
    net::TcpStream,
    path::Path,
    process::{Child, Command, Stdio},
};
use tempfile::TempDir;

/// A demo; killed when dropped.
pub struct Demo {
    pub child: Child,
    /// The JSON line that it printed when it was ready.
    pub ready: Value,
    // Dropped last.
    pub folder: TempDir,
}

impl Demo {
    /// Starts a demo in the subdirectory `below` of a temporary directory, and sets the patient timers.
    pub fn start(below: &str, arguments: &[&str]) -> Self {
        Self::by(&mut sempre(), below, arguments)
    }

    /// Like `start`, with a prepared command that has no arguments yet.
    pub fn by(sempre: &mut Command, below: &str, arguments: &[&str]) -> Self {
        let demo = Self::with_default_timers(sempre, below, arguments);
        let sites =
            demo.ready["sites"].as_array().map_or(std::slice::from_ref(&demo.ready), Vec::as_slice);
        for site in sites {
            let set = ["--config", site["config"].as_str().unwrap(), "config", "set"];
            let (code, _, err) = run(&[&set[..], &PATIENT].concat());
            assert_eq!(code, 0, "{err}");
        }
        demo
    }

    /// Like `by`, for a test of the faults that the demo suggests.
    pub fn with_default_timers(sempre: &mut Command, below: &str, arguments: &[&str]) -> Self {
        // The path must be short, because it contains Unix sockets.
        let folder = sempre_test_support::process::own_directory("/tmp", "sd");
        let mut child = sempre
            .args(["demo", "--json", "--base-port", &base_port().to_string(), "--dir"])
            .arg(folder.path().join(below))
            .args(arguments)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut line = String::new();
        BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
        let ready = serde_json::from_str(&line).unwrap_or_default();
        let demo = Self { child, ready, folder };
        assert!(demo.ready.is_object(), "it did not start; it says why above");
        demo
    }

    pub fn text(&self, key: &str) -> &str {
        self.ready[key].as_str().unwrap()
    }

    /// The directory of the cluster. It is elsewhere if the members' user cannot access the test's.
    pub fn home(&self) -> &Path {
        let config = self.ready["config"].as_str().map(Path::new);
        config.and_then(Path::parent).unwrap_or(self.folder.path())
    }

    /// Waits until a page of the web console, such as `/history`, contains `text`.
    pub fn console_shows(&self, page: &str, text: &str) {
        let (address, path) = self.text("console")["http://".len()..].split_once('/').unwrap();
        until(&format!("/{path}{page} shows {text}"), || {
            let mut stream = TcpStream::connect(address).unwrap();
            write!(stream, "GET /{path}{page} HTTP/1.0\r\n\r\n").unwrap();
            let mut response = String::new();
            stream.read_to_string(&mut response).unwrap();
            response.contains(text).then_some(())
        });
    }

    /// Runs a command against the demo. Returns exit code, standard output and standard error.
    pub fn sempre(&self, arguments: &[&str]) -> (i32, String, String) {
        let mut command = sempre();
        command.args(["--config", self.text("config")]).args(arguments);
        told(command.stdin(Stdio::null()).output().unwrap())
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        let home = self.home();
        until("all is gone", || processes_below(home).is_empty().then_some(()));
        if !home.starts_with(self.folder.path()) {
            let _ = fs::remove_dir_all(home);
        }
    }
}
