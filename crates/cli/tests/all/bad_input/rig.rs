//! Test fixture: members that are created and run through the command line.

use crate::common::{self, processes_below, psql, run, sempre, told, until};
use sempre_model::Engine;
use serde_json::Value;
use std::{
    ffi::OsString,
    fs::{self, File},
    io::{Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    os::unix::{fs::PermissionsExt, process::CommandExt},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::atomic::{AtomicU16, Ordering},
    time::Duration,
};
use tempfile::TempDir;

/// The exit code and output of a command.
pub struct CommandOutput {
    pub code: i32,
    pub out: String,
    pub err: String,
}

impl CommandOutput {
    /// Asserts a failure with this exit code, error code and message fragments.
    #[track_caller]
    pub fn refused(&self, exit: i32, code: &str, words: &[&str]) -> &Self {
        let Self { err, out, .. } = self;
        assert_eq!(self.code, exit, "{out}{err}");
        assert!(code.is_empty() || err.contains(&format!("({code})")), "not {code}: {err}");
        for word in words {
            assert!(err.contains(word), "no `{word}` in: {err}");
        }
        self.is_whole()
    }

    /// Asserts that the error has a summary, a reason and advice.
    #[track_caller]
    pub fn is_whole(&self) -> &Self {
        let err = &self.err;
        assert!(err.contains("error: "), "{err}");
        assert!(err.contains("\n  why: ") && err.contains("\n  do:  "), "not whole: {err}");
        assert!(!err.contains("panicked"), "{err}");
        self
    }

    #[track_caller]
    pub fn ok(&self) -> &Self {
        assert_eq!(self.code, 0, "{}{}", self.out, self.err);
        self
    }
}

impl From<(i32, String, String)> for CommandOutput {
    fn from((code, out, err): (i32, String, String)) -> Self {
        Self { code, out, err }
    }
}

/// Runs `sempre` without a member's config file.
pub fn said(arguments: &[&str]) -> CommandOutput {
    run(arguments).into()
}

/// A directory that the members' user can access. Its path is short, because it contains Unix
/// sockets.
pub fn folder() -> TempDir {
    let folder = tempfile::Builder::new().prefix("sb").tempdir_in("/tmp").unwrap();
    fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o755)).unwrap();
    folder
}

pub fn is_root() -> bool {
    nix::unistd::geteuid().is_root()
}

/// The user and group that own the members' files.
pub fn member_ids() -> (u32, u32) {
    if !is_root() {
        return (nix::unistd::getuid().as_raw(), nix::unistd::getgid().as_raw());
    }
    let user = nix::unistd::User::from_name("postgres").unwrap().expect("the user `postgres`");
    (user.uid.as_raw(), user.gid.as_raw())
}

/// Runs a PostgreSQL binary as the members' user.
pub fn as_member(program: &str) -> Command {
    let mut command = Command::new(common::program(program));
    if is_root() {
        let (uid, gid) = member_ids();
        command.uid(uid).gid(gid);
    }
    command.current_dir("/").env("LC_ALL", "C");
    command
}

/// One member: its config file and its running agent. Dropping it stops all its processes.
pub struct Member {
    pub name: String,
    pub root: PathBuf,
    /// The engine of the cluster that it creates.
    pub engine: Engine,
    pub address: String,
    /// The database port. The next four are read-write, read-only, REST and peer.
    pub port: u16,
    pub env: Vec<(OsString, OsString)>,
    agent: Option<Child>,
}

impl Member {
    /// Writes only the config file, with `more` appended.
    pub fn new(folder: &Path, name: &str, more: &str) -> Self {
        static NEXT: AtomicU16 = AtomicU16::new(0);
        let pid = std::process::id();
        let (address, port) = loop {
            let number = NEXT.fetch_add(1, Ordering::Relaxed);
            // The address is unique to this process, and the ports are below the ephemeral range.
            let address = format!("127.{}.{}.{}", 20 + number % 200, pid >> 8 & 255, pid & 255);
            let port = 10_000 + (u16::try_from(pid % 3_600).unwrap() + number * 7) % 3_600 * 6;
            let free = (port..port + 5).all(|port| {
                TcpListener::bind(("127.0.0.1", port)).is_ok()
                    && TcpListener::bind((address.as_str(), port)).is_ok()
            });
            if free {
                break (address, port);
            }
        };
        let root = folder.join(name);
        let member = Self {
            name: name.into(),
            root,
            engine: Engine::Postgresql,
            address,
            port,
            env: vec![],
            agent: None,
        };
        member.write_config(more);
        member
    }

    /// Selects another engine.
    pub fn of(mut self, engine: Engine) -> Self {
        self.engine = engine;
        self
    }

    pub fn write_config(&self, more: &str) {
        let Self { name, root, address, port, .. } = self;
        let text = format!(
            "name = \"{name}\"\ndir = \"{}\"\naddresses = [\"{address}\"]\n\
             {}[ports]\ndatabase = {port}\nread_write = {}\nread_only = {}\nrest = {}\npeer = {}\n",
            root.display(),
            more,
            port + 1,
            port + 2,
            port + 3,
            port + 4
        );
        fs::write(self.config(), text).unwrap();
    }

    pub fn config(&self) -> PathBuf {
        self.root.with_extension("toml")
    }

    pub fn data(&self) -> PathBuf {
        self.root.join("data")
    }

    /// Read-write, read-only, REST and peer address.
    pub fn addresses(&self) -> [(&'static str, SocketAddr); 4] {
        let at = |offset| SocketAddr::new(self.address.parse().unwrap(), self.port + offset);
        [("read-write", at(1)), ("read-only", at(2)), ("REST", at(3)), ("peer", at(4))]
    }

    /// Runs a command with this member's config file.
    pub fn sempre(&self, arguments: &[&str]) -> CommandOutput {
        let mut command = self.command();
        told(command.args(arguments).stdin(Stdio::null()).output().unwrap()).into()
    }

    fn command(&self) -> Command {
        let mut command = sempre();
        command.arg("--config").arg(self.config()).envs(self.env.iter().cloned());
        command
    }

    /// Creates a cluster with this member.
    pub fn init(&self, set: &[&str]) {
        let engine = self.engine.name().to_lowercase();
        let set: Vec<_> = set.iter().flat_map(|pair| ["--set", pair]).collect();
        self.sempre(&[&["init", "--engine", engine.as_str()][..], &set].concat()).ok();
    }

    /// Creates a cluster, starts the agent, and waits until the database is writable.
    pub fn serving(mut self, set: &[&str]) -> Self {
        self.init(set);
        self.start();
        self.until("it serves", |status| status["writable"] == true);
        self
    }

    /// Starts the agent. It stops its database and exits when its standard input closes.
    pub fn start(&mut self) {
        let log = File::options().create(true).append(true).open(self.log_file()).unwrap();
        let mut command = self.command();
        command.args(["run", "--stop-with-input"]).stdin(Stdio::piped()).stderr(log);
        self.agent = Some(command.stdout(Stdio::null()).spawn().unwrap());
    }

    /// Runs the agent, which must exit by itself.
    #[track_caller]
    pub fn run_until_exit(&self) -> CommandOutput {
        let mut command = self.command();
        command.args(["run", "--stop-with-input"]).stdin(Stdio::piped());
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let input = child.stdin.take();
        let ended = (0..600).any(|_| {
            std::thread::sleep(Duration::from_millis(50));
            child.try_wait().unwrap().is_some()
        });
        drop(input);
        let said = told(child.wait_with_output().unwrap()).into();
        assert!(ended, "it ran until it was stopped: {}", CommandOutput::err_of(&said));
        said
    }

    pub fn agent_pid(&self) -> u32 {
        self.agent.as_ref().expect("a running agent").id()
    }

    pub fn agent_lives(&mut self) -> bool {
        self.agent.as_mut().is_some_and(|agent| agent.try_wait().unwrap().is_none())
    }

    /// Stops agent, guard and database.
    pub fn stop(&mut self) {
        if let Some(mut agent) = self.agent.take() {
            drop(agent.stdin.take());
            agent.wait().unwrap();
        }
    }

    pub fn log_file(&self) -> PathBuf {
        self.root.with_extension("log")
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.log_file()).unwrap_or_default()
    }

    /// Waits until the agent's log contains this text.
    #[track_caller]
    pub fn until_logged(&self, words: &str) {
        until(&format!("the log holds `{words}`"), || self.log().contains(words).then_some(()));
    }

    pub fn status(&self) -> Option<Value> {
        let said = self.sempre(&["status", "--json"]);
        (said.code == 0).then(|| serde_json::from_str(&said.out).unwrap())
    }

    /// Waits until the status satisfies a condition.
    #[track_caller]
    pub fn until(&self, what: &str, mut holds: impl FnMut(&Value) -> bool) -> Value {
        until(&format!("{what}; the log says: {}", self.log_file().display()), || {
            self.status().filter(|status| status["answered_by"] == *self.name && holds(status))
        })
    }

    /// Waits for a status warning that contains all these fragments.
    #[track_caller]
    pub fn until_warning(&self, words: &[&str]) -> String {
        let mut seen = String::new();
        let found = (0..400).any(|_| {
            std::thread::sleep(Duration::from_millis(100));
            seen = self.status().map(|status| status["oddities"].to_string()).unwrap_or_default();
            words.iter().all(|word| seen.contains(word))
        });
        assert!(found, "no {words:?} in {seen}\n{}", self.log());
        seen
    }

    /// Lets the test connect as `postgres` without a password.
    pub fn open(&self) {
        self.open_in(&self.data());
    }

    /// Like `open`, for another data directory. MariaDB already accepts the system's administrator.
    pub fn open_in(&self, data: &Path) {
        if self.engine == Engine::Mariadb {
            return;
        }
        let lines = "local all all trust\nhost all all 127.0.0.0/8 trust\n";
        fs::write(data.join("pg_hba.conf"), lines).unwrap();
        self.sempre(&["reload"]).ok();
        until("the test is let in", || self.try_sql("select 1").ok());
    }

    pub fn try_sql(&self, statement: &str) -> Result<String, String> {
        let run = self.root.join("run");
        let mut command = if self.engine == Engine::Mariadb {
            let mut mariadb = Command::new("mariadb");
            mariadb.args(["--no-defaults", "--batch", "--skip-column-names", "--socket"]);
            // This schema always exists.
            mariadb.arg(run.join("mariadb.sock")).args(["--database", "mysql", "-e"]);
            mariadb
        } else {
            let mut psql = psql();
            psql.arg("-h").arg(run).args(["-p", &self.port.to_string()]);
            psql.args(["-U", "postgres", "-d", "postgres", "-c"]);
            psql
        };
        let (code, out, err) = told(command.arg(statement).output().unwrap());
        if code == 0 { Ok(out.trim().to_owned()) } else { Err(err) }
    }

    #[track_caller]
    pub fn sql(&self, statement: &str) -> String {
        self.try_sql(statement).unwrap()
    }
}

impl CommandOutput {
    fn err_of(said: &CommandOutput) -> &str {
        &said.err
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.stop();
        // Kill the processes that a killed agent left behind.
        let left = processes_below(&self.root);
        for line in left {
            if let Some(pid) = line.split(' ').next().and_then(|pid| pid.parse().ok()) {
                let pid = nix::unistd::Pid::from_raw(pid);
                let _ = nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGKILL);
            }
        }
        if std::thread::panicking() {
            eprintln!("---- log of {}\n{}", self.name, self.log());
        }
    }
}

/// Sends a raw HTTP request. Returns the status line and the body.
pub fn http(address: SocketAddr, request: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(5))?;
    stream.set_read_timeout(Some(Duration::from_secs(10)))?;
    stream.write_all(request.as_bytes())?;
    let mut answer = Vec::new();
    let _ = stream.read_to_end(&mut answer);
    Ok(String::from_utf8_lossy(&answer).into_owned())
}
