//! Assertions about errors, and a member that a test creates and runs step by step.

use crate::common::{
    cluster::{self, Cluster, Spec, data},
    psql, run,
    timers::patient_options,
    told, until,
};
use sempre_model::Engine;
use sempre_test_support::user::instead_of_root;
use serde_json::Value;
use std::{
    fs,
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    ops::Deref,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Command, Stdio},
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
    let folder = sempre_test_support::process::own_directory("/tmp", "sb");
    fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o755)).unwrap();
    folder
}

/// The user and group that own the members' files.
pub fn member_ids() -> (u32, u32) {
    let own = (nix::unistd::getuid(), nix::unistd::getgid());
    let (uid, gid) = instead_of_root("postgres").map_or(own, |user| (user.uid, user.gid));
    (uid.as_raw(), gid.as_raw())
}

/// The only member of its own [`Cluster`] fixture. It may create a cluster or join any other.
pub struct Member {
    fixture: Cluster,
    name: String,
    engine: Engine,
    external_data: Option<PathBuf>,
}

impl Deref for Member {
    type Target = cluster::Member;

    fn deref(&self) -> &cluster::Member {
        &self.fixture.members[0]
    }
}

impl Member {
    /// Writes only the config file of a data member.
    pub fn new(name: &str) -> Self {
        Self::with(data(name))
    }

    pub fn with(spec: Spec) -> Self {
        let name = spec.name.clone();
        Self {
            fixture: Cluster::configure(vec![spec]),
            name,
            engine: Engine::Postgresql,
            external_data: None,
        }
    }

    /// A member whose data directory is outside of its member directory.
    pub fn with_data_dir(name: &str, engine: Engine, data_dir: &Path) -> Self {
        let line = format!("data_dir = \"{}\"", data_dir.display());
        let spec = match engine {
            Engine::Mariadb => Spec { more: format!("[mariadb]\n{line}"), ..data(name) },
            _ => data(name).postgres(&line),
        };
        let mut member = Self::with(spec).of(engine);
        member.external_data = Some(data_dir.to_owned());
        member
    }

    /// Selects another engine.
    pub fn of(mut self, engine: Engine) -> Self {
        self.engine = engine;
        self
    }

    pub fn data(&self) -> PathBuf {
        self.fixture.data_dir(&self.name)
    }

    /// Read-write, read-only, REST and peer address.
    pub fn addresses(&self) -> [(&'static str, SocketAddr); 4] {
        let at = |offset| SocketAddr::new(self.address.parse().unwrap(), self.port + offset);
        [("read-write", at(1)), ("read-only", at(2)), ("REST", at(3)), ("peer", at(4))]
    }

    /// Runs a command with this member's config file.
    pub fn sempre(&self, arguments: &[&str]) -> CommandOutput {
        self.fixture.at(&self.name, arguments).into()
    }

    /// Creates a cluster with this member.
    pub fn init(&self, set: &[&str]) {
        let engine = self.engine.name().to_lowercase();
        let set = patient_options(set);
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
        self.fixture.run(&self.name);
    }

    /// Runs the agent, which must exit by itself.
    #[track_caller]
    pub fn run_until_exit(&self) -> CommandOutput {
        let mut command = self.command();
        command.args(["run", "--stop-with-input"]).stdin(Stdio::piped());
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let input = child.stdin.take();
        until("the agent exits by itself", || child.try_wait().unwrap());
        drop(input);
        told(child.wait_with_output().unwrap()).into()
    }

    pub fn agent_lives(&self) -> bool {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.fixture.agent(&self.name)));
        !stat.unwrap().contains(") Z ")
    }

    /// Stops agent, guard and database.
    pub fn stop(&mut self) {
        self.fixture.stop(&self.name);
    }

    /// Waits until the agent's log contains this text.
    #[track_caller]
    pub fn until_logged(&self, words: &str) {
        self.fixture.until_logged(&self.name, words);
    }

    pub fn status(&self) -> Option<Value> {
        self.fixture.status_at(&self.name)
    }

    /// Waits until the status satisfies a condition.
    #[track_caller]
    pub fn until(&self, what: &str, mut holds: impl FnMut(&Value) -> bool) -> Value {
        until(what, || {
            self.status().filter(|status| status["answered_by"] == *self.name && holds(status))
        })
    }

    /// Waits for a status warning that contains all these fragments.
    #[track_caller]
    pub fn until_warning(&self, words: &[&str]) {
        until(&format!("the warnings have {words:?}"), || {
            let warnings = self.status()?["oddities"].to_string();
            words.iter().all(|word| warnings.contains(word)).then_some(())
        });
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
        let run = self.dir.join("run");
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

impl Drop for Member {
    /// The fixture stops only the processes in its own directory.
    fn drop(&mut self) {
        if let Some(data_dir) = &self.external_data {
            self.fixture.kill_members(&[&self.name]);
            let _ = sempre_guard::kill_orphans(data_dir, Duration::from_secs(30));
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
