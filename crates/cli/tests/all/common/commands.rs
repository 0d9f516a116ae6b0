//! Commands and statements that run on a cluster.

use super::{
    Background,
    cluster::{Cluster, Spec, query},
    route, text,
};
use serde_json::Value;
use std::{
    fs::{self, Permissions},
    io::{self, Write},
    net::TcpStream,
    os::unix::fs::PermissionsExt,
    path::PathBuf,
};

impl Cluster {
    /// Configures these members, and starts only the first. `policy` is passed to `init`.
    pub fn formed(specs: Vec<Spec>, policy: &[&str]) -> Self {
        let mut cluster = Self::configure(specs);
        cluster.form(policy);
        cluster
    }

    /// Runs a command that must succeed, and returns its JSON result.
    pub fn json(&self, arguments: &[&str]) -> Value {
        serde_json::from_str(&self.ok(&[&["--json"], arguments].concat())).unwrap()
    }

    /// Runs a command that must fail on this member with these words, and returns the message.
    #[track_caller]
    pub fn fails(&self, member: &str, arguments: &[&str], words: &str) -> String {
        let (code, _, err) = self.at(member, arguments);
        assert!(code != 0 && err.contains(words), "{arguments:?}: exit {code}, {err}");
        err
    }

    /// Like `fails`, for exactly this exit code, which may be 0.
    #[track_caller]
    pub fn exits(&self, member: &str, arguments: &[&str], exit: i32, words: &str) -> String {
        let (code, _, err) = self.at(member, arguments);
        assert!(code == exit && err.contains(words), "{arguments:?}: exit {code}, {err}");
        err
    }

    /// The output of a statement on a member's PostgreSQL server, without routing.
    #[track_caller]
    pub fn sql(&self, member: &str, statement: &str) -> String {
        self.try_sql(member, statement).unwrap()
    }

    /// Like `sql`, for a statement that may fail.
    pub fn try_sql(&self, member: &str, statement: &str) -> Result<String, String> {
        query(&self.member(member).direct(), statement)
    }

    /// Asserts that the member's database refuses a write, because it is a standby or does not run.
    pub fn refuses_write(&self, member: &str, statement: &str) {
        let error = self.try_sql(member, statement).expect_err("the write was accepted");
        let reasons = [
            "in a read-only transaction",
            "the database system is",
            "terminating connection",
            "server closed the connection",
            "SSL SYSCALL error",
            "SSL connection has been closed",
            "Connection refused",
            "Connection reset",
        ];
        assert!(reasons.iter().any(|reason| error.contains(reason)), "{error}");
    }

    /// The whole response of a member's REST API to a GET request, with its status line.
    pub fn get(&self, member: &str, path: &str) -> String {
        let mut stream = TcpStream::connect(self.member(member).rest()).unwrap();
        write!(stream, "GET {path} HTTP/1.0\r\n\r\n").unwrap();
        io::read_to_string(stream).unwrap()
    }

    /// Creates a directory in which the members' user can write.
    pub fn shared_dir(&self, name: &str) -> PathBuf {
        let dir = self.folder.path().join(name);
        fs::create_dir(&dir).unwrap();
        fs::set_permissions(&dir, Permissions::from_mode(0o777)).unwrap();
        dir
    }

    /// Creates the repository `main` in the shared directory `repository`, and returns its path.
    pub fn add_repository(&self) -> PathBuf {
        let dir = self.shared_dir("repository");
        self.ok(&["backup", "init", "main", "--dir", text(&dir)]);
        dir
    }

    /// Starts a standalone router on the address of `m1`, with these additional arguments.
    pub fn start_router(&self, port: u16, more: &[&str]) -> Background {
        let first = self.member("m1");
        route(&first.rest(), &first.address, port, more)
    }

    /// Saves the key of the repository in the file `key`, and returns its path.
    pub fn save_key(&self) -> PathBuf {
        let key = self.folder.path().join("key");
        fs::write(&key, self.ok(&["backup", "key"])).unwrap();
        key
    }

    /// Creates a repository, and attaches the other site to it.
    pub fn share_repository(&self, other: &Cluster) {
        let (dir, key) = (self.add_repository(), self.save_key());
        other.ok(&["backup", "attach", "main", "--dir", text(&dir), "--key-file", text(&key)]);
    }

    /// The texts of the events of these rules.
    pub fn events_of(&self, rules: &[&str]) -> Vec<String> {
        let has_rule = |event: &Value| rules.iter().any(|rule| event["rule"] == *rule);
        let events = self.events().into_iter().filter(has_rule);
        events.map(|event| event["text"].as_str().unwrap().to_owned()).collect()
    }

    /// The position up to which a member's PostgreSQL server has flushed its WAL.
    pub fn wal_end(&self, member: &str) -> u64 {
        self.sql(member, "select pg_current_wal_flush_lsn() - '0/0'::pg_lsn").parse().unwrap()
    }
}
