//! Helpers shared by the integration tests.

pub mod bucket;
pub mod cluster;
pub mod commands;
pub mod conditions;
pub mod demo;
pub mod doctor;
pub mod firewall;
pub mod held;
pub mod plain_server;
pub mod preload;
pub mod rotation;
pub mod site;
pub mod timers;
pub mod waits;
pub mod writer;
pub mod zones;

pub use sempre_test_support::{base_port, until};

use sempre_postgres::Installation;
use std::{
    fs,
    io::{self, Write},
    net::TcpStream,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
    process::{Child, Command, Output, Stdio},
    sync::LazyLock,
    time::Duration,
};

/// The path of the binary under test.
pub fn binary() -> &'static str {
    static NAMED: LazyLock<Option<String>> = LazyLock::new(|| std::env::var("SEMPRE_BINARY").ok());
    NAMED.as_deref().unwrap_or(env!("CARGO_BIN_EXE_sempre"))
}

/// The binary under test.
pub fn sempre() -> Command {
    sempre_at(binary().as_ref())
}

/// This binary of sempre, unaffected by the caller's environment.
pub fn sempre_at(binary: &Path) -> Command {
    let mut command = Command::new(binary);
    command.env_remove("SEMPRE_NDB_BIN");
    command.env_remove("SEMPRE_CONFIG").env_remove("SEMPRE_LOG").env("NO_COLOR", "1");
    command
}

/// Runs `sempre`. Returns exit code, standard output and standard error.
pub fn run(arguments: &[&str]) -> (i32, String, String) {
    told(sempre().args(arguments).output().unwrap())
}

pub fn told(output: Output) -> (i32, String, String) {
    (
        output.status.code().unwrap_or(-1),
        String::from_utf8(output.stdout).unwrap(),
        String::from_utf8(output.stderr).unwrap(),
    )
}

/// The standard output of a command that must succeed.
#[track_caller]
pub fn succeeds(command: &mut Command) -> String {
    let (code, out, err) = told(command.output().unwrap());
    assert_eq!(code, 0, "{command:?}: {out}{err}");
    out
}

/// A process that is killed when dropped.
pub struct Background(pub Child);

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts `sempre route run` for these REST addresses. Its read-only port is `port + 1`.
pub fn route(members: &str, host: &str, port: u16, more: &[&str]) -> Background {
    let child = sempre()
        .args(["route", "run", "--members", members])
        .args(["--read-write", &format!("{host}:{port}")])
        .args(["--read-only", &format!("{host}:{}", port + 1)])
        .args(more)
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .spawn();
    Background(child.unwrap())
}

/// Replaces the directory `to` by a copy of `from`, with its owners and modes.
pub fn copy_dir(from: &Path, to: &Path) {
    if to.exists() {
        fs::remove_dir_all(to).unwrap();
    }
    succeeds(Command::new("cp").arg("-a").args([from, to]));
}

/// The arguments of a command line without quotes.
pub fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

/// A path as an argument of a command.
pub fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// The body of a successful response to a GET request without TLS.
pub fn http_get(address: &str, path: &str) -> Option<String> {
    http_get_within(sempre_test_support::poll::PATIENCE, address, path)
}

fn http_get_within(limit: Duration, address: &str, path: &str) -> Option<String> {
    let mut stream = TcpStream::connect(address).ok()?;
    stream.set_read_timeout(Some(limit)).ok()?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).ok()?;
    let response = io::read_to_string(stream).ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    (head.split(' ').nth(1) == Some("200")).then(|| body.into())
}

/// The status has no warning, except the one that every cluster of two members has.
pub fn has_no_warnings(status: &serde_json::Value) -> bool {
    let is_expected =
        |warning: &serde_json::Value| warning["what"] == "two voters tolerate no failure";
    status["oddities"].as_array().is_some_and(|warnings| warnings.iter().all(is_expected))
}

/// A PostgreSQL binary from the installation that the members use.
pub fn program(name: &str) -> PathBuf {
    Installation::find(None, None).unwrap().program(name)
}

/// PostgreSQL's `psql`, which may be installed without a server. Debian's `psql` in the path is a
/// Perl wrapper that needs more CPU time than the query.
pub fn psql() -> Command {
    static OWN: LazyLock<Option<PathBuf>> = LazyLock::new(|| {
        Some(Installation::find(None, None).ok()?.program("psql")).filter(|path| path.exists())
    });
    let mut command = Command::new(OWN.as_deref().unwrap_or("psql".as_ref()));
    command.args(["-XAtq", "-v", "ON_ERROR_STOP=1"]);
    command
}

/// Processes whose arguments name this directory, or that run in it.
pub fn processes_below(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir("/proc").unwrap().flatten();
    entries
        .filter(|entry| entry.file_name().to_string_lossy().bytes().all(|b| b.is_ascii_digit()))
        .filter(|entry| entry.file_name().to_string_lossy() != std::process::id().to_string())
        .filter_map(|entry| {
            let words = fs::read(entry.path().join("cmdline")).ok()?;
            let named = words
                .split(|byte| *byte == 0)
                .any(|word| Path::new(std::ffi::OsStr::from_bytes(word)).starts_with(dir));
            let lives =
                fs::read_link(entry.path().join("cwd")).is_ok_and(|cwd| cwd.starts_with(dir));
            (named || lives).then(|| {
                let words = String::from_utf8_lossy(&words).replace('\0', " ");
                format!("{} {words}", entry.file_name().to_string_lossy())
            })
        })
        .collect()
}
