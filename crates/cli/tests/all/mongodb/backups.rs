//! Base backups, the oplog archive, restores into a directory, and drills.

mod s3;

use crate::{
    common::{
        cluster::{Cluster, data, signal, witness},
        text, until,
    },
    mongodb::rig::{self, Load, READ_WRITE, eval, on, until_on, uri},
};
use nix::{sys::signal::Signal, unistd::Pid};
use sempre_model::Condition;
use serde_json::{Value, json};
use std::{
    fs,
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread,
};

/// The hash of each collection of `app`, its indexes, and its stored count.
const CONTENT: &str = "{n: [h, sorted(app[n].index_information().items()), app[n].estimated_document_count()] \
    for n, h in app.command('dbHash')['collections'].items()}";
const INTERVAL: &str = "admin.command('getParameter', 1, syncdelay=1)['syncdelay']";
/// Inserts 21 MB in one transaction, which takes two oplog entries.
const LARGE_TRANSACTION: &str = "client.start_session().with_transaction(lambda s, c=app.large: \
     len(c.insert_many([{'s': 'y' * 7000000} for _ in range(3)], session=s).inserted_ids))";

/// A cluster of one member, with a `mongod.conf` and further lines of `[mongodb]`.
pub fn alone(own: Value, lines: &str) -> Cluster {
    let mut cluster = Cluster::configure(vec![data("m1")]);
    rig::set_own_file(&mut cluster, "m1", &own, lines);
    rig::init(&mut cluster);
    cluster.until_primary();
    cluster
}

/// A `mongod.conf` without an effect.
pub fn defaults() -> Value {
    json!({"systemLog": {"verbosity": 0}})
}

/// Runs statements on a server. Their values are ignored.
pub fn run(uri: &str, statements: &[&str]) {
    eval(uri, &format!("len([{}])", statements.join(", "))).unwrap();
}

/// The timestamp of the last oplog entry that matches a filter.
pub fn last_entry(uri: &str, filter: &str) -> String {
    let last =
        format!("client.local['oplog.rs'].find_one({filter}, sort=[('$natural', -1)])['ts']");
    let stamp = &eval(uri, &last).unwrap()["$timestamp"];
    format!("{}:{}", stamp["t"], stamp["i"])
}

/// Waits until the archive has the primary's whole oplog. Returns its last timestamp.
pub fn until_archived(cluster: &Cluster, uri: &str) -> String {
    let last = last_entry(uri, "{}");
    cluster.until_flushed(rig::position(&last));
    last
}

/// A plain `mongod` on a restored directory.
pub struct Plain {
    child: Child,
    socket: PathBuf,
}

impl Plain {
    pub fn start(dir: &Path, options: &[&str]) -> Self {
        // The server writes its files as this user, so it runs on a copy.
        let copy = dir.with_extension("copy");
        let _ = fs::remove_dir_all(&copy);
        let socket = dir.with_extension("sock");
        assert!(Command::new("cp").arg("-r").arg(dir).arg(&copy).status().unwrap().success());
        let mut command = Command::new(rig::program("mongod"));
        command.args(["--nounixsocket", "--bind_ip", text(&socket), "--dbpath", text(&copy)]);
        let child = command.args(options).stdout(Stdio::null()).spawn().unwrap();
        let mut plain = Self { child, socket: socket.clone() };
        until("the restored server listens", || {
            assert!(plain.child.try_wait().unwrap().is_none(), "the restored server exited");
            UnixStream::connect(&socket).ok()
        });
        plain
    }

    pub fn eval(&self, expression: &str) -> Value {
        eval(&format!("mongodb://{}", text(&self.socket).replace('/', "%2F")), expression).unwrap()
    }
}

impl Drop for Plain {
    fn drop(&mut self) {
        let _ = (self.child.kill(), self.child.wait(), fs::remove_file(&self.socket));
    }
}

pub fn restore(cluster: &Cluster, target: &Path, options: &[&str]) -> Value {
    cluster.json(&[&["restore", "--target", text(target)], options].concat())
}

#[test]
#[ignore = "needs MongoDB"]
fn restore_has_exactly_the_data_at_its_target() {
    let own = json!({"storage": {"directoryPerDB": true}});
    let cluster = rig::start_with(vec![data("m1"), data("m2"), witness("w1")], &own);
    let primary = uri(&cluster, &cluster.until_primary(), 0);
    let fill = "app[n].insert_many({'_id': i, 'v': i} for i in range(1000)) for n in 'abc'";
    run(&primary, &[&format!("[{fill}]"), "client.rollback.c.insert_one({})"]);
    cluster.add_repository();

    // The only secondary is copied while clients write.
    let load = Load::start(&uri(&cluster, "m1", READ_WRITE));
    cluster.ok(&["backup", "run"]);
    load.finish();
    assert_eq!(on(&cluster, &rig::standbys(&cluster)[0], INTERVAL), 60.0);
    run(
        &primary,
        &[
            "app.a.create_index('v', unique=True)",
            "app.a.rename('renamed')",
            "app.b.drop()",
            "app.c.delete_many({'v': {'$lt': 300}})",
            "app.large.insert_one({'_id': 1, 's': 'x' * (16 * 1024 * 1024 - 22)})",
        ],
    );
    let before = eval(&primary, CONTENT).unwrap();
    run(&primary, &[LARGE_TRANSACTION]);
    let (middle, end) =
        (last_entry(&primary, "{'o.partialTxn': True}"), until_archived(&cluster, &primary));

    // A target among the entries of a transaction restores no part of it.
    let target = cluster.shared_dir("restores").join("data");
    let restored = restore(&cluster, &target, &["--to-oplog", &middle]);
    assert_eq!(restored["end"], middle);
    assert!(restored["notes"].to_string().contains("--directoryperdb"), "{restored}");
    assert!(fs::read_to_string(target.join("mongod.conf.from-backup")).unwrap().contains("PerDB"));
    let plain = Plain::start(&target, &["--directoryperdb"]);
    assert_eq!(plain.eval(CONTENT), before);
    assert_eq!(plain.eval("client.rollback.c.count_documents({})"), 1);
    assert_eq!(plain.eval("client.local.list_collection_names()"), json!(["startup_log"]));
    drop(plain);

    let restored = restore(&cluster, &target, &["--delta", "--to-oplog", &end]);
    assert!(restored["fetched_bytes"].as_u64() < restored["bytes"].as_u64(), "{restored}");
    let plain = Plain::start(&target, &["--directoryperdb"]);
    assert_eq!(plain.eval(CONTENT), eval(&primary, CONTENT).unwrap());

    // A running server's directory, and a missing server, are refused.
    let copy = target.with_extension("copy");
    let owner =
        Command::new("chown").args(["-R", "--reference", text(&target), text(&copy)]).status();
    assert!(owner.unwrap().success());
    cluster.fails("m1", &["restore", "--delta", "--target", text(&copy)], "a server is running");
    let other = target.with_extension("other");
    let missing = ["restore", "--target", text(&other), "--bin-dir", text(cluster.folder.path())];
    cluster.fails("m1", &missing, "the restore needs MongoDB");

    let check = format!(
        "{} --quiet --uri \"$MONGODB_URI\" -d app -c c | wc -l | grep -qx 700",
        rig::program("mongoexport").display()
    );
    let drill = cluster.json(&["drill", "restore", "--target", text(&other), "--check", &check]);
    assert_eq!(drill["checks"], json!(["validate", check]));
}

/// The child processes of a process.
pub fn children(parent: Pid) -> Vec<Pid> {
    let tasks = fs::read_dir(format!("/proc/{parent}/task")).into_iter().flatten().flatten();
    let lists = tasks.filter_map(|task| fs::read_to_string(task.path().join("children")).ok());
    let all = lists.collect::<Vec<_>>().join(" ");
    all.split_whitespace().map(|id| Pid::from_raw(id.parse().unwrap())).collect()
}

/// Runs `meanwhile` with the worker and the watchdog of a backup on `name`, once that has taken its
/// checkpoint. The worker is stopped for that time. Returns the output of `backup run`.
pub fn during_backup(
    cluster: &Cluster,
    (name, uri): (&str, &str),
    meanwhile: impl FnOnce(Pid, Pid),
) -> (i32, String, String) {
    let turtle = || fs::read(cluster.data_dir(name).join("WiredTiger.turtle")).unwrap();
    let before = turtle();
    thread::scope(|scope| {
        let backup =
            scope.spawn(|| cluster.at(name, &["backup", "run", "--full", "--member", name]));
        let (worker, watchdog) = until("the backup has its checkpoint", || {
            assert!(!backup.is_finished(), "the backup ended too early");
            let is_watchdog = |id: &Pid| {
                fs::read_to_string(format!("/proc/{id}/comm")).is_ok_and(|name| name == "sh\n")
            };
            let mut workers = children(cluster.agent(name)).into_iter();
            let found =
                workers.find_map(|id| Some((id, children(id).into_iter().find(is_watchdog)?)));
            let is_copying = |(worker, _): &(Pid, Pid)| {
                let files =
                    fs::read_dir(format!("/proc/{worker}/fd")).into_iter().flatten().flatten();
                files
                    .filter_map(|fd| fs::read_link(fd.path()).ok())
                    .any(|f| text(&f).ends_with(".wt"))
            };
            found.filter(is_copying)
        });
        signal(worker, Signal::SIGSTOP);
        assert_ne!(turtle(), before);
        assert_eq!(eval(uri, INTERVAL).unwrap(), 0.0);
        meanwhile(worker, watchdog);
        let _ = sempre_test_support::process::signal(worker.as_raw(), Signal::SIGCONT);
        backup.join().unwrap()
    })
}

#[test]
#[ignore = "needs MongoDB"]
fn interrupted_backup_is_not_published_and_checkpoints_resume() {
    let cluster = alone(defaults(), "");
    let primary = uri(&cluster, "m1", 0) + &rig::tls(&cluster);
    let set =
        ["mongodb.net.tls.mode=requireTLS", "mongodb.syncdelay=45", "backup_max_bytes_per_s=1MB"];
    cluster.ok(&[&["config", "set"], &set[..]].concat());
    let until_interval =
        || until("the interval is 45 s", || (eval(&primary, INTERVAL).ok()? == 45.0).then_some(()));
    until_interval();
    run(&primary, &["app.c.insert_one({'b': __import__('os').urandom(1000000)})"]);
    cluster.add_repository();

    // A checkpoint releases the blocks that are being copied.
    let (code, _, error) = during_backup(&cluster, ("m1", &primary), |_, _| {
        run(&primary, &["app.c.insert_one({})", "admin.command('fsync')"]);
    });
    assert!(code != 0 && error.contains("took a checkpoint during the backup"), "{error}");
    assert_eq!(eval(&primary, INTERVAL).unwrap(), 45.0);
    assert!(cluster.json(&["backup", "list"]).to_string().contains("\"backups\":[]"));

    // The watchdog resumes the checkpoints without the agent.
    during_backup(&cluster, ("m1", &primary), |worker, _| {
        signal(cluster.agent("m1"), Signal::SIGSTOP);
        signal(worker, Signal::SIGKILL);
        until_interval();
        signal(cluster.agent("m1"), Signal::SIGCONT);
    });
}

/// Changes documents, collections and indexes until the collection `stop` exists. Its value is
/// the longest time of a small majority write, in ms.
const CHURN: &str = r#"(lambda g: (exec('''
import os, random, threading, time
def churn(n):
    rows = app.rows
    rows.bulk_write([pymongo.UpdateOne({"_id": random.randrange(60000)}, {"$set": {"b": os.urandom(500), "v": n}}) for _ in range(200)])
    rows.delete_one({"_id": random.randrange(60000)})
    app["t%d" % (n % 7)].insert_many([{"v": i} for i in range(100)])
    app["t%d" % (n % 7)].create_index("v")
    app["t%d" % ((n + 3) % 7)].drop()
stalls = [0]
def write():
    while not client.control.stop.find_one():
        began = time.monotonic()
        app.small.insert_one({})
        stalls.append(time.monotonic() - began)
        time.sleep(0.01)
writer = threading.Thread(target=write)
writer.start()
n = 0
while writer.is_alive():
    n += 1
    churn(n)
''', g), round(max(g['stalls']) * 1000))[1])({'app': app, 'client': client, 'pymongo': pymongo})"#;

#[test]
#[ignore = "needs MongoDB"]
fn copy_under_eviction_and_ddl_is_consistent() {
    // A small cache makes the server write to the files that are being copied.
    let own = json!({"storage": {"syncPeriodSecs": 2, "wiredTiger": {"engineConfig": {"configString": "cache_size=40M"}}}});
    let cluster = rig::start_with(vec![data("m1"), data("m2"), witness("w1")], &own);
    let names = [rig::standbys(&cluster).remove(0), cluster.until_primary()];
    let primary = uri(&cluster, &names[1], 0);
    let rows = "[{'_id': k * 1000 + i, 'b': __import__('os').urandom(500)} for i in range(1000)]";
    run(
        &primary,
        &[
            "app.rows.create_index('v')",
            &format!("[app.rows.insert_many({rows}) for k in range(60)]"),
        ],
    );
    cluster.add_repository();
    cluster.ok(&["config", "set", "backup_max_bytes_per_s=10MB"]);
    let (backups, stall_ms) = thread::scope(|scope| {
        let churn = scope.spawn(|| eval(&primary, CHURN).unwrap());
        let backups = names
            .clone()
            .map(|name| cluster.at(&name, &["backup", "run", "--json", "--member", &name]));
        run(&primary, &["client.control.stop.insert_one({})"]);
        (backups, churn.join().unwrap())
    });
    eprintln!("the longest write took {stall_ms} ms");
    let (expected, end) = (eval(&primary, CONTENT).unwrap(), until_archived(&cluster, &primary));
    let dir = cluster.shared_dir("restores");
    for (name, (code, out, error)) in names.iter().zip(backups) {
        assert_eq!(code, 0, "{error}");
        let (backup, target) = (serde_json::from_str::<Value>(&out).unwrap(), dir.join(name));
        restore(
            &cluster,
            &target,
            &["--backup", backup["id"].as_str().unwrap(), "--to-oplog", &end],
        );
        let plain = Plain::start(&target, &[]);
        assert_eq!(plain.eval(CONTENT), expected, "{name}");
        let valid =
            "{app.command('validate', n, full=True)['valid'] for n in app.list_collection_names()}";
        assert_eq!(plain.eval(valid), json!([true]), "{name}");
    }
}

#[test]
#[ignore = "needs MongoDB"]
fn open_index_builds_are_finished_or_dropped_and_the_result_is_adopted() {
    let cluster = alone(json!({"setParameter": {"enableTestCommands": true}}), "");
    let primary = uri(&cluster, "m1", 0);
    run(&primary, &["app.c.insert_many({'v': i, 'w': i} for i in range(1000))"]);
    cluster.add_repository();
    let hang = |mode: &str| {
        let command = format!(
            "admin.command('configureFailPoint', 'hangAfterIndexBuildFirstDrain', mode='{mode}')"
        );
        run(&primary, &[&command]);
    };
    let while_building = |key: &str, meanwhile: &mut dyn FnMut()| {
        hang("alwaysOn");
        thread::scope(|scope| {
            scope.spawn(|| run(&primary, &[&format!("app.c.create_index('{key}')")]));
            until_on(
                &cluster,
                "m1",
                "sum('buildUUID' in index for index in app.command('listIndexes', 'c', includeBuildUUIDs=True)['cursor']['firstBatch'])",
                1,
            );
            meanwhile();
            hang("off");
        });
    };
    while_building("v", &mut || drop(cluster.ok(&["backup", "run"])));
    let mut end = String::new();
    while_building("w", &mut || end = until_archived(&cluster, &primary));
    let target = cluster.shared_dir("restores").join("data");
    let restored = restore(&cluster, &target, &["--to-oplog", &end]);
    assert!(restored["notes"].to_string().contains("the index w_1 of app.c"), "{restored}");

    let adopter = alone(defaults(), &format!("data_dir = {target:?}"));
    let content = "[sorted(app.c.index_information()), app.c.count_documents({}, hint='v_1')]";
    until_on(&adopter, "m1", content, json!([["_id_", "v_1"], 1000]));
}

#[test]
#[ignore = "needs MongoDB"]
fn agent_resumes_checkpoints_if_the_watchdog_is_killed_too() {
    let cluster = alone(defaults(), "");
    let primary = uri(&cluster, "m1", 0);
    run(&primary, &["app.c.insert_one({'b': __import__('os').urandom(2000000)})"]);
    cluster.add_repository();
    cluster.ok(&["config", "set", "backup_max_bytes_per_s=1MB"]);
    during_backup(&cluster, ("m1", &primary), |worker, watchdog| {
        [watchdog, worker].into_iter().for_each(|id| signal(id, Signal::SIGKILL));
    });
    until_on(&cluster, "m1", INTERVAL, 60.0);
}

#[test]
#[ignore = "needs MongoDB"]
fn oplog_that_has_rolled_past_the_archive_is_a_gap() {
    let mut cluster = alone(json!({"replication": {"oplogSizeMB": 1}}), "");
    let primary = uri(&cluster, "m1", 0);
    cluster.add_repository();
    let first = cluster.json(&["backup", "run"]);
    // The replay is many times as large as the oplog.
    let write = "[app.c.insert_one({'s': 'x' * 100000}) for _ in range(100)]";
    run(&primary, &[write]);
    let (expected, end) = (eval(&primary, CONTENT).unwrap(), until_archived(&cluster, &primary));
    cluster.stop_agent("m1");
    let seconds: u64 = end.split(':').next().unwrap().parse().unwrap();
    until("the oplog has rolled past", || {
        run(&primary, &[write, "admin.command('fsync')"]);
        let first = eval(&primary, "client.local['oplog.rs'].find_one()['ts'].time").unwrap();
        (first.as_u64() > Some(seconds + 2)).then_some(())
    });
    cluster.run("m1");
    until_archived(&cluster, &primary);
    cluster.until_condition(Condition::ArchiveGap, "");
    let target = cluster.shared_dir("restores").join("data");
    // The gap starts another backup, from which a restore would succeed.
    let first = first["id"].as_str().unwrap();
    cluster.fails(
        "m1",
        &["restore", "--target", text(&target), "--backup", first],
        "--stop-at-gap",
    );
    restore(&cluster, &target, &["--to-oplog", &end]);
    assert_eq!(Plain::start(&target, &[]).eval(CONTENT), expected);
}
