//! Test fixture: a cluster of real members, created with `init`, `token`, `join` and `run`. Each
//! test process uses its own addresses in 127.0.0.0/8.

use super::{
    base_port, http_get_within, processes_below, psql, sempre, sempre_at, timers::patient_options,
    told, until,
};
use nix::unistd::Pid;
use sempre_test_support::process::{self, Signal};
use serde_json::Value;
use std::{
    fmt::Write as _,
    fs::{self, OpenOptions, Permissions},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::atomic::{AtomicU8, Ordering},
    time::{Duration, Instant},
};

/// Access rules that trust all local clients.
pub const HBA: &str = r#""local all all trust", "host all all 127.0.0.0/8 trust""#;
/// Lines of each member's log that a failed test shows.
const LOG_LINES: usize = 40;
/// Ports per member: five for sempre and the database, and three for group communication.
const PORTS: u16 = 8;

/// The configuration of one member.
#[derive(Clone, Debug, Default)]
pub struct Spec {
    pub name: String,
    pub witness: bool,
    pub zone: Option<String>,
    /// The only entry of `listen_addresses`.
    pub listen_address: Option<&'static str>,
    /// Lines of `[tags]`.
    pub tags: String,
    /// Lines of `[postgres]`.
    pub postgres: String,
    /// Lines of `[route]`.
    pub route: String,
    /// Lines appended to the config file.
    pub more: String,
    /// The binary that it runs, if not the one under test.
    pub binary: Option<PathBuf>,
    /// Further options of `run`.
    pub run_options: &'static [&'static str],
}

/// A data member without tags.
pub fn data(name: &str) -> Spec {
    Spec { name: name.into(), ..Spec::default() }
}

/// A member that only votes.
pub fn witness(name: &str) -> Spec {
    Spec { witness: true, ..data(name) }
}

impl Spec {
    pub fn zone(self, zone: &str) -> Self {
        Self { zone: Some(zone.into()), ..self }
    }

    pub fn tags(self, tags: &str) -> Self {
        Self { tags: tags.into(), ..self }
    }

    pub fn postgres(self, lines: &str) -> Self {
        Self { postgres: lines.into(), ..self }
    }

    pub fn route(self, lines: &str) -> Self {
        Self { route: lines.into(), ..self }
    }
}

/// One member.
pub struct Member {
    pub spec: Spec,
    /// Its config file.
    pub config: PathBuf,
    /// Its member directory.
    pub dir: PathBuf,
    /// Its log.
    pub log: PathBuf,
    pub address: String,
    /// The database port. The other ports follow it.
    pub port: u16,
    agent: Option<Child>,
    /// When the agent was last started.
    started: Instant,
}

impl Member {
    fn write_config(&self) {
        let mut text = format!(
            "name = \"{}\"\ndir = \"{}\"\naddresses = [\"{}\"]\n",
            self.spec.name,
            self.dir.display(),
            self.address
        );
        if let Some(address) = self.spec.listen_address {
            let _ = writeln!(text, "listen_addresses = [\"{address}\"]");
        }
        if self.spec.witness {
            text += "kind = \"witness\"\n";
        }
        if let Some(zone) = &self.spec.zone {
            let _ = writeln!(text, "zone = \"{zone}\"");
        }
        let port = self.port;
        let _ = writeln!(
            text,
            "[ports]\ndatabase = {port}\nread_write = {}\nread_only = {}\nrest = {}\npeer = {}",
            port + 1,
            port + 2,
            port + 3,
            port + 4
        );
        let Spec { tags, postgres, route, more, .. } = &self.spec;
        let _ = writeln!(text, "[tags]\n{tags}\n[postgres]\n{postgres}\n[route]\n{route}\n{more}");
        fs::write(&self.config, text).unwrap();
    }

    /// A command with this member's binary and config file.
    pub fn command(&self) -> Command {
        let mut command = self.spec.binary.as_deref().map_or_else(sempre, sempre_at);
        command.arg("--config").arg(&self.config);
        command
    }

    /// The agent's log so far.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// The process id of the agent, if it is running.
    pub fn agent_pid(&self) -> Option<u32> {
        self.agent.as_ref().map(Child::id)
    }

    /// The address of its REST API.
    pub fn rest(&self) -> String {
        format!("{}:{}", self.address, self.port + 3)
    }

    /// The connection string for its database, without routing.
    pub fn direct(&self) -> String {
        dsn(&self.address, self.port)
    }

    /// The connection string for its read-write port.
    pub fn read_write(&self) -> String {
        dsn(&self.address, self.port + 1)
    }

    /// The connection string for its read-only port.
    pub fn read_only(&self) -> String {
        dsn(&self.address, self.port + 2)
    }
}

pub fn dsn(host: &str, port: u16) -> String {
    format!("postgresql://postgres@{host}:{port}/postgres?connect_timeout=40")
}

/// The whole cluster. Dropping it stops all processes.
pub struct Cluster {
    pub members: Vec<Member>,
    subnet: String,
    next_host: u8,
    next_port: u16,
    // Dropped last.
    pub folder: tempfile::TempDir,
}

impl Cluster {
    /// Writes the members' config files without creating the cluster.
    pub fn configure(specs: Vec<Spec>) -> Self {
        static NEXT: AtomicU8 = AtomicU8::new(0);
        // The path must be short, because it contains Unix sockets.
        let folder = process::own_directory("/tmp", "sw");
        // Under root, members run as another user, which needs access.
        fs::set_permissions(folder.path(), Permissions::from_mode(0o755)).unwrap();
        let pid = std::process::id();
        let mut cluster = Self {
            members: Vec::new(),
            subnet: format!("127.{}.{}", 20 + pid / 200 % 200, 1 + pid % 200),
            next_host: 1 + 20 * (NEXT.fetch_add(1, Ordering::Relaxed) % 12),
            next_port: base_port(),
            folder,
        };
        for spec in specs {
            cluster.place(spec);
        }
        cluster
    }

    /// Writes the config file of one more member.
    pub fn place(&mut self, spec: Spec) {
        let (address, port) = self.fresh_address();
        let below = |name: String| self.folder.path().join(name);
        let member = Member {
            config: below(format!("{}.toml", spec.name)),
            dir: below(spec.name.clone()),
            log: below(format!("{}.log", spec.name)),
            address,
            port,
            agent: None,
            started: Instant::now(),
            spec,
        };
        member.write_config();
        self.members.push(member);
    }

    /// Gives a member a new address with the same ports. It takes effect when the agent restarts.
    pub fn readdress(&mut self, name: &str) {
        let (address, _) = self.fresh_address();
        self.member_mut(name).address = address;
        self.rewrite_config(name);
    }

    /// Rewrites the config file after `spec` has changed. It takes effect when the agent restarts.
    pub fn rewrite_config(&self, name: &str) {
        self.member(name).write_config();
    }

    fn fresh_address(&mut self) -> (String, u16) {
        let found = (format!("{}.{}", self.subnet, self.next_host), self.next_port);
        self.next_host += 1;
        self.next_port += PORTS;
        found
    }

    /// Gives a member a new address and new ports. It takes effect when the agent restarts.
    pub fn relocate(&mut self, name: &str) {
        let (address, port) = self.fresh_address();
        let member = self.member_mut(name);
        (member.address, member.port) = (address, port);
        member.write_config();
    }

    /// Starts a cluster with all members and waits until it is healthy. `policy` is passed to
    /// `init`.
    pub fn start(specs: Vec<Spec>, policy: &[&str]) -> Self {
        let mut cluster = Self::configure(specs);
        cluster.form(policy);
        let others: Vec<_> = cluster.members[1..].iter().map(|m| m.spec.name.clone()).collect();
        for name in &others {
            cluster.join(name);
        }
        cluster.until_healthy();
        cluster
    }

    /// Prepends pg_hba lines, quoted and separated by commas, to those of the cluster.
    pub fn add_hba(&self, lines: &str) {
        let edit = self.members[0]
            .command()
            .args(["config", "edit"])
            .env("EDITOR", format!(r"sed -i 's|^hba = \[|hba = [{lines},|'"))
            .env_remove("VISUAL")
            .output();
        assert_eq!(told(edit.unwrap()).0, 0);
    }

    /// Starts the first member with the patient timers, and creates the table for
    /// [`super::writer::Writer`].
    pub fn form(&mut self, policy: &[&str]) {
        let first = self.members[0].spec.name.clone();
        self.ok_at(
            &first,
            &[&["init", "--cluster", "test"], &patient_options(policy)[..]].concat(),
        );
        self.run(&first);
        self.until("the first member serves", |c| c.status()?["writable"].as_bool()?.then_some(()));
        self.add_hba(HBA);
        let direct = self.members[0].direct();
        self.until("clients may come in", |_| {
            query(&direct, "create table if not exists w (id bigint primary key)").ok()
        });
    }

    /// Joins a member and starts its agent.
    pub fn join(&mut self, name: &str) {
        self.until_quorum();
        let token = self.ok(&["token"]);
        self.ok_at(name, &["join", token.trim()]);
        self.run(name);
    }

    /// Starts the agent of a member.
    pub fn run(&mut self, name: &str) {
        let member = self.member_mut(name);
        let log = OpenOptions::new().create(true).append(true).open(&member.log).unwrap();
        member.started = Instant::now();
        let child = process::in_own_session(&mut member.command())
            .args(["run", "--stop-with-input"])
            .args(member.spec.run_options)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn();
        member.agent = Some(child.unwrap());
    }

    pub fn member(&self, name: &str) -> &Member {
        self.members.iter().find(|m| m.spec.name == name).unwrap()
    }

    pub fn member_mut(&mut self, name: &str) -> &mut Member {
        self.members.iter_mut().find(|m| m.spec.name == name).unwrap()
    }

    /// Runs a command on this member.
    pub fn at(&self, name: &str, arguments: &[&str]) -> (i32, String, String) {
        let mut command = self.member(name).command();
        told(command.args(arguments).stdin(Stdio::null()).output().unwrap())
    }

    /// Runs a command that must succeed on this member, and returns its output.
    pub fn ok_at(&self, name: &str, arguments: &[&str]) -> String {
        let (code, out, err) = self.at(name, arguments);
        assert_eq!(code, 0, "{arguments:?} at {name}: {err}");
        out
    }

    /// Runs a command that must succeed on any member whose agent is running.
    pub fn ok(&self, arguments: &[&str]) -> String {
        self.ok_at(&self.running(), arguments)
    }

    /// Runs a switchover with these arguments, which must succeed.
    pub fn switchover(&self, arguments: &[&str]) -> String {
        self.ok(&[&["switchover", "--yes"], arguments].concat())
    }

    /// Runs a command that must be refused with this code, and returns the message.
    pub fn refused(&self, arguments: &[&str], code: &str) -> String {
        let (exit, _, err) = self.at(&self.running(), arguments);
        assert!(exit == 3 && err.contains(code), "{arguments:?}: exit {exit}, {err}");
        err
    }

    /// A member whose agent is running.
    pub fn running(&self) -> String {
        self.members.iter().find(|m| m.agent.is_some()).unwrap().spec.name.clone()
    }

    pub fn status(&self) -> Option<Value> {
        self.status_at(&self.running())
    }

    /// The status, unless it still describes an agent that the test has since replaced.
    pub fn current_status(&self) -> Option<Value> {
        let now = Instant::now();
        let status = self.status()?;
        let is_outdated = |shown: &Value| {
            let member =
                self.members.iter().find(|it| shown["name"] == it.spec.name && it.agent.is_some());
            let age = Duration::from_millis(shown["age_ms"].as_u64().unwrap_or(0));
            shown["state"] != "silent" && member.is_some_and(|it| age > now - it.started)
        };
        (!status["members"].as_array()?.iter().any(is_outdated)).then_some(status)
    }

    /// The status as this member reports it.
    pub fn status_at(&self, name: &str) -> Option<Value> {
        // A request costs far less than a process. The command also knows TLS and the other members.
        // A suspended agent accepts the connection, but does not answer.
        if let Some(body) =
            http_get_within(Duration::from_secs(1), &self.member(name).rest(), "/v1/status")
        {
            return serde_json::from_str(&body).ok();
        }
        let (code, out, _) = self.at(name, &["status", "--json"]);
        (code == 0).then(|| serde_json::from_str(&out).unwrap())
    }

    pub fn events(&self) -> Vec<Value> {
        let text = self.ok(&["--json", "events"]);
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    /// The newest long operation of this kind. It waits until there is one.
    pub fn operation(&self, kind: &str) -> Value {
        self.until(&format!("a {kind} is listed"), |cluster| {
            let list: Value = serde_json::from_str(&cluster.ok(&["--json", "operations"])).unwrap();
            list["operations"].as_array()?.iter().rfind(|it| it["kind"] == kind).cloned()
        })
    }

    /// The last change of primary.
    pub fn last_change(&self) -> Value {
        // A member that has just returned briefly has an older cluster state.
        let running = self.members.iter().filter(|member| member.agent.is_some());
        let last = running.filter_map(|member| {
            let (_, out, _) = self.at(&member.spec.name, &["--json", "history"]);
            let history: Value = serde_json::from_str(&out).ok()?;
            history["history"].as_array()?.last().cloned()
        });
        last.max_by_key(|change| change["generation"].as_u64()).unwrap()
    }

    /// Polls until the condition returns a value.
    pub fn until<T>(&self, what: &str, mut look: impl FnMut(&Self) -> Option<T>) -> T {
        until(what, || look(self))
    }

    /// The process id of a member's database, if it is running.
    pub fn postmaster(&self, name: &str) -> Option<i32> {
        let file = self.data_dir(name).join("postmaster.pid");
        let pid = fs::read_to_string(file).ok()?.lines().next()?.trim().parse().ok()?;
        alive(pid).then_some(pid)
    }

    pub fn data_dir(&self, name: &str) -> PathBuf {
        self.member(name).dir.join("data")
    }

    /// `kill -9` of the database process.
    pub fn kill_database(&self, name: &str) {
        process::signal(self.postmaster(name).unwrap(), Signal::SIGKILL).unwrap();
    }

    /// The process id of a member's agent.
    pub fn agent(&self, name: &str) -> Pid {
        let agent = self.member(name).agent.as_ref().unwrap();
        Pid::from_raw(i32::try_from(agent.id()).unwrap())
    }

    /// `kill -9` of the agent alone.
    pub fn kill_agent(&mut self, name: &str) {
        let mut agent = self.member_mut(name).agent.take().unwrap();
        agent.kill().unwrap();
        agent.wait().unwrap();
    }

    /// SIGTERM to the agent, as `systemctl stop` sends it. The database keeps running.
    pub fn stop_agent(&mut self, name: &str) {
        signal(self.agent(name), Signal::SIGTERM);
        let mut agent = self.member_mut(name).agent.take().unwrap();
        // `wait` would close the agent's input, which stops the database.
        let _input = agent.stdin.take();
        assert!(agent.wait().unwrap().success());
    }

    /// Kills all processes of these members simultaneously, as a power failure would.
    pub fn kill_members(&mut self, names: &[&str]) {
        for name in names {
            if let Some(agent) = &mut self.member_mut(name).agent {
                agent.kill().unwrap();
            }
        }
        for name in names {
            if let Some(mut agent) = self.member_mut(name).agent.take() {
                agent.wait().unwrap();
            }
            kill_below(&self.member(name).dir);
        }
    }

    /// Stops the agent and its database cleanly.
    pub fn stop(&mut self, name: &str) {
        let agent = self.member_mut(name).agent.take();
        let mut agent = agent.unwrap();
        drop(agent.stdin.take());
        assert!(agent.wait().unwrap().success());
        let dir = &self.member(name).dir;
        until("the member has stopped", || processes_below(dir).is_empty().then_some(()));
    }

    /// The process of this kind, such as `walreceiver`, of a member's database.
    pub fn backend(&self, name: &str, kind: &str) -> Option<Pid> {
        let postmaster = self.postmaster(name)?;
        let children = format!("/proc/{postmaster}/task/{postmaster}/children");
        let children = fs::read_to_string(children).ok()?;
        let found = children.split_whitespace().find(|pid| {
            let words = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            String::from_utf8_lossy(&words).contains(kind)
        })?;
        Some(Pid::from_raw(found.parse().ok()?))
    }

    /// Writes this much WAL without waiting for standbys.
    pub fn write_local(&self, primary: &str, kilobytes: u64) {
        let sql = format!(
            "set synchronous_commit = local; create table if not exists filler (t text); \
             insert into filler select repeat(md5(i::text), 32) from generate_series(1, {kilobytes}) i"
        );
        query(&self.member(primary).direct(), &sql).unwrap();
    }

    /// Asserts that the current primary has all these acknowledged rows.
    pub fn has_rows(&self, rows: &[i64]) {
        let primary = self.last_change()["primary"].as_str().unwrap().to_owned();
        let there = query(&self.member(&primary).direct(), "select id from w").unwrap();
        let there: std::collections::BTreeSet<i64> =
            there.lines().map(|line| line.parse().unwrap()).collect();
        let lost: Vec<_> = rows.iter().filter(|row| !there.contains(row)).collect();
        assert!(lost.is_empty(), "acknowledged rows are lost: {lost:?}");
        assert!(!rows.is_empty(), "nothing was acknowledged");
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for member in &self.members {
                let text = member.log();
                // Raft logs each unreachable member several times per second.
                let lines: Vec<_> =
                    text.lines().filter(|line| !line.contains(" openraft::")).collect();
                let last = &lines[lines.len().saturating_sub(LOG_LINES)..];
                eprintln!("---- {}\n{}", member.spec.name, last.join("\n"));
            }
            if let Some(member) = self.members.iter().find(|m| m.agent.is_some()) {
                eprintln!("{}", self.at(&member.spec.name.clone(), &["status"]).1);
            }
        }
        for agent in self.members.iter_mut().filter_map(|m| m.agent.as_mut()) {
            let _ = agent.kill();
            let _ = agent.wait();
        }
        kill_below(self.folder.path());
        if std::thread::panicking() && std::env::var_os("SEMPRE_TEST_KEEP").is_some() {
            self.folder.disable_cleanup(true);
            eprintln!("kept {}", self.folder.path().display());
        }
    }
}

fn alive(pid: i32) -> bool {
    Path::new(&format!("/proc/{pid}/stat")).exists()
}

/// Kills all processes that run below a directory. It never panics, because it runs during test
/// cleanup.
fn kill_below(dir: &Path) {
    let until = Instant::now() + Duration::from_secs(30);
    loop {
        let left = processes_below(dir);
        if left.is_empty() || Instant::now() > until {
            return;
        }
        for pid in left.iter().filter_map(|line| line.split(' ').next()?.parse().ok()) {
            let _ = process::signal(pid, Signal::SIGKILL);
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// The output of a statement, or its error.
pub fn query(dsn: &str, statement: &str) -> Result<String, String> {
    let (code, out, err) = told(psql().args([dsn, "-c", statement]).output().unwrap());
    if code == 0 { Ok(out.trim().to_owned()) } else { Err(err) }
}

/// Sends a signal to a process of this test.
pub fn signal(pid: Pid, signal: Signal) {
    process::signal(pid.as_raw(), signal).unwrap();
}
