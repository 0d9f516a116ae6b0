//! Test fixture: a MongoDB cluster and its clients.

use crate::{
    common::{
        cluster::{Cluster, Spec, data},
        told, until,
        writer::Writer,
    },
    scenario::database::{Database, found},
};
use nix::unistd::Pid;
use serde_json::{Value, json};
use std::{
    fs,
    io::{BufRead, BufReader, Read},
    path::PathBuf,
    process::{Child, ChildStdout, Command, Stdio},
    time::Duration,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const CLIENT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/all/mongodb/client.py");
/// The offsets of the routed ports from the database port.
pub const READ_WRITE: u16 = 1;
pub const READ_ONLY: u16 = 2;

pub fn variable(name: &str) -> PathBuf {
    std::env::var_os(name).unwrap_or_else(|| panic!("{name} is not set")).into()
}

pub fn program(name: &str) -> PathBuf {
    variable("SEMPRE_MONGODB_BIN").join(name)
}

/// Creates the cluster on its first member, and starts that member.
pub fn init(cluster: &mut Cluster) -> String {
    found(cluster, &["--cluster", "test", "--engine", "mongodb"])
}

pub fn start(specs: Vec<Spec>) -> Cluster {
    Database::Mongodb.cluster_of(specs)
}

/// Like `start`, with this `mongod.conf` on each data member.
pub fn start_with(specs: Vec<Spec>, own: &Value) -> Cluster {
    let mut cluster = Cluster::configure(specs.clone());
    for spec in specs.iter().filter(|spec| !spec.witness) {
        set_own_file(&mut cluster, &spec.name, own, "");
    }
    Database::Mongodb.form(&mut cluster);
    cluster
}

/// The data members `m1`, `m2` and `m3`.
pub fn three() -> Vec<Spec> {
    ["m1", "m2", "m3"].map(data).into()
}

/// Gives a member a `mongod.conf` of its own, and further lines of `[mongodb]`.
pub fn set_own_file(cluster: &mut Cluster, name: &str, content: &Value, lines: &str) -> PathBuf {
    let file = cluster.folder.path().join(format!("{name}.conf"));
    fs::write(&file, content.to_string()).unwrap();
    let table = format!("[mongodb]\nconfig_file = {file:?}\n{lines}");
    cluster.member_mut(name).spec.more = table;
    cluster.rewrite_config(name);
    file
}

pub fn password(cluster: &Cluster) -> String {
    let files = cluster.members.iter().map(|member| member.dir.join("mongodb/admin.password"));
    files.filter_map(|file| fs::read_to_string(file).ok()).next().unwrap()
}

/// The administrator's URI for a port of a member.
pub fn uri(cluster: &Cluster, name: &str, offset: u16) -> String {
    let member = cluster.member(name);
    let (address, port) = (&member.address, member.port + offset);
    format!("mongodb://sempre:{}@{address}:{port}/?directConnection=true", password(cluster))
}

pub fn host(cluster: &Cluster, name: &str) -> String {
    format!("{}:{}", cluster.member(name).address, cluster.member(name).port)
}

/// The position in the status of an oplog timestamp such as `1700000000:1`.
pub fn position(stamp: &str) -> u64 {
    let (seconds, counter) = stamp.split_once(':').unwrap();
    seconds.parse::<u64>().unwrap() << 32 | counter.parse::<u64>().unwrap()
}

/// The options that make a client use TLS and verify the server.
pub fn tls(cluster: &Cluster) -> String {
    format!("&tls=true&tlsCAFile={}", cluster.members[0].dir.join("tls/ca.pem").display())
}

fn client(arguments: &[&str]) -> Command {
    let mut command = Command::new(variable("SEMPRE_PYMONGO_PYTHON"));
    command.arg(CLIENT).args(arguments);
    command
}

/// The value of a Python expression over `client`, `admin` and `app`, or its error.
pub fn eval(uri: &str, expression: &str) -> Result<Value, String> {
    let (code, out, err) = told(client(&["eval", uri, expression]).output().unwrap());
    if code == 0 { Ok(serde_json::from_str(&out).unwrap()) } else { Err(err) }
}

/// Asserts that an expression fails with these words, such as the name of an exception or an error.
#[track_caller]
pub fn fails(uri: &str, expression: &str, words: &str) {
    let error = eval(uri, expression).unwrap_err();
    assert!(error.contains(words), "{expression}: {error}");
}

/// Turns the replication of `m2` and `m3` off with `alwaysOn`, or on again with `off`.
pub fn stop_replication(cluster: &Cluster, mode: &str) {
    let command = format!("admin.command('configureFailPoint', 'stopReplProducer', mode='{mode}')");
    for name in ["m2", "m3"] {
        on(cluster, name, &command);
    }
}

/// Evaluates an expression directly on a member's server.
pub fn on(cluster: &Cluster, name: &str, expression: &str) -> Value {
    eval(&uri(cluster, name, 0), expression).unwrap()
}

pub fn until_on(cluster: &Cluster, name: &str, expression: &str, expected: impl Into<Value>) {
    let (uri, expected) =
        (uri(cluster, name, 0) + "&serverSelectionTimeoutMS=2000", expected.into());
    cluster.until(&format!("`{expression}` gives {expected} on {name}"), |_| {
        (eval(&uri, expression).ok()? == expected).then_some(())
    });
}

pub fn standbys(cluster: &Cluster) -> Vec<String> {
    let primary = cluster.until_primary();
    let data = cluster.members.iter().map(|member| &member.spec).filter(|spec| !spec.witness);
    data.map(|spec| spec.name.clone()).filter(|name| *name != primary).collect()
}

/// Waits until every member with data can be elected. The status may still have warnings.
pub fn until_electable(cluster: &Cluster) {
    let electable =
        "sum(m['priority'] > 0 for m in admin.command('replSetGetConfig')['config']['members'])";
    let expected = cluster.members.iter().filter(|member| !member.spec.witness).count();
    until_on(cluster, &cluster.until_primary(), electable, expected);
}

/// The process of a member's server.
pub fn server(cluster: &Cluster, name: &str) -> Pid {
    let lock = fs::read_to_string(cluster.data_dir(name).join("mongod.lock")).unwrap();
    Pid::from_raw(lock.trim().parse().unwrap())
}

/// PyMongo inserts the numbers from `first` on into `app.w`.
pub fn writer(uri: String, first: i64) -> Writer {
    let connect = async move || {
        let mut command = tokio::process::Command::from(client(&["insert", &uri]));
        anyhow::Ok(command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?)
    };
    let insert = async |child: &mut tokio::process::Child, row: i64| {
        child.stdin.as_mut().unwrap().write_all(format!("{row}\n").as_bytes()).await?;
        // After an error, the client prints it and exits.
        let mut answer = [0; "acknowledged\n".len()];
        child.stdout.as_mut().unwrap().read_exact(&mut answer).await?;
        anyhow::Ok(())
    };
    Writer::spawn(first, Duration::from_millis(20), connect, insert)
}

/// Waits until every load has written for a while. A driver retries only once, so the next fault
/// must not meet an operation that is still recovering from the last one.
pub fn until_loads_progress(uri: &str) {
    let counts = || -> Option<Vec<u64>> {
        let counts = eval(uri, "[counter['n'] for counter in app.counters.find()]").ok()?;
        serde_json::from_value(counts).ok()
    };
    let before = until("the counters are read", counts);
    until("every load has written", || {
        counts()?.iter().zip(&before).all(|(now, before)| *now >= before + 10).then_some(())
    });
}

/// A client that writes until it is finished, and then prints a report.
pub struct Load(Child, BufReader<ChildStdout>);

impl Load {
    /// Starts PyMongo with inserts, updates, transactions and a change stream.
    pub fn start(uri: &str) -> Self {
        Self::of(client(&["load", uri]))
    }

    pub fn of(mut command: Command) -> Self {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let (mut load, mut line) = (Self(child, output), String::new());
        load.1.read_line(&mut line).unwrap();
        assert_eq!(line, "writing\n");
        load
    }

    /// Ends the client, and returns its report.
    pub fn report(mut self) -> Value {
        drop(self.0.stdin.take());
        let mut text = String::new();
        self.1.read_to_string(&mut text).unwrap();
        serde_json::from_str(&text).unwrap()
    }

    /// Asserts that the client saw no error, and that every write took effect exactly once.
    pub fn finish(self) {
        let report = self.report();
        assert_eq!((&report["errors"], &report["lost"]), (&json!([]), &json!(0)), "{report}");
        assert!(report["counter_excess"].as_array().unwrap().iter().all(|n| n == 0), "{report}");
        assert_ne!(report["stream_is_exact"], false, "{report}");
        assert!(report["acknowledged"].as_u64() > Some(0), "{report}");
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
