//! `cargo xtask backup-mongodb`: compares a restore with `mongorestore` of a `mongodump`.
//!
//! A one-member cluster is measured at a tenth of the size, and then at the whole size. sempre's
//! time includes the starts of its private server. `mongorestore` loads an uncompressed dump into a
//! stand-alone server that is already running, which is its fastest case. Memory excludes `mongod`.

use super::{
    PROCESSORS, enough_space,
    figures::table,
    tool,
    watch::{self, Cost},
};
use anyhow::{Result, bail, ensure};
use comfy_table::Table;
use sempre_lab::{mongodb::installed, rig::own};
use serde_json::Value;
use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread::sleep,
    time::{Duration, Instant},
};

const ADDRESS: &str = "127.77.0.2";
/// The first of the member's five ports.
const PORT: u16 = 24_520;
const DEADLINE: Duration = Duration::from_secs(120);
/// How many times as fast as `mongorestore` a restore should be.
const TARGET_RATIO: f64 = 3.0;
const MEMORY_TARGET_MB: f64 = 256.0;
/// Adds orders of about 500 bytes, from one size in MB to another. `small` keeps its size.
const FILL: &str = r#"
import os, random, sys, pymongo
app = pymongo.MongoClient(os.environ["URI"]).app
def order(i):
    lines = [{"sku": random.randrange(10**5), "count": random.randrange(9), "text": "item %d" % k} for k in range(5)]
    return {"_id": i, "customer": random.randrange(10**6), "token": os.urandom(16).hex(),
            "note": os.urandom(80).hex(), "lines": lines}
first, last = (int(mb) * 2 for mb in sys.argv[1:])
if first == 0:
    app.orders.create_index("customer")
    app.orders.create_index("token")
    app.small.insert_many(map(order, range(2000)))
for batch in range(first, last):
    app.orders.insert_many(map(order, range(batch * 1000, batch * 1000 + 1000)))
"#;

#[derive(clap::Args)]
pub struct Arguments {
    /// Size of the documents in the second measurement, MB; the first has a tenth
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u64).range(10..))]
    size_mb: u64,
    /// Directory for the database, the repository and the restores
    #[arg(long, default_value = "/var/tmp")]
    folder: PathBuf,
    /// Use this sempre binary instead of building one
    #[arg(long)]
    binary: Option<PathBuf>,
}

/// A process that is stopped when it is dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        // An agent stops, with its database, when its input closes.
        if self.0.stdin.take().is_none() {
            let _ = self.0.kill();
        }
        let _ = self.0.wait();
    }
}

struct Bench<'a> {
    root: &'a Path,
    binary: PathBuf,
    bin_dir: PathBuf,
}

pub fn main(arguments: &Arguments) -> Result<bool> {
    let (bin_dir, python) = (installed::bin()?, installed::python()?);
    enough_space(&arguments.folder, arguments.size_mb)?;
    tool::output("taskset", &["-cp", PROCESSORS, &std::process::id().to_string()])?;
    let binary = match &arguments.binary {
        Some(binary) => binary.clone(),
        None => crate::project::build_sempre()?,
    };
    let folder = tempfile::Builder::new().prefix("sempre-bk").tempdir_in(&arguments.folder)?;
    let bench = Bench { root: folder.path(), binary, bin_dir };
    let agent = bench.start()?;
    let password = fs::read_to_string(bench.root.join("m1/mongodb/admin.password"))?;
    let uri = format!("mongodb://sempre:{password}@{ADDRESS}:{PORT}/?authSource=admin");
    fs::write(bench.root.join("m1/mongodump.yaml"), format!("uri: \"{uri}\"\n"))?;
    let mut figures = table(&["data MB", "operation", "s", "peak MB", "remark"]);
    let (mut filled, mut met) = (0, true);
    for size in [arguments.size_mb / 10, arguments.size_mb] {
        eprintln!("filling the database to {size} MB");
        let mut fill = Command::new(&python);
        tool::done(fill.env("URI", &uri).args([
            "-c",
            FILL,
            &filled.to_string(),
            &size.to_string(),
        ]))?;
        filled = size;
        let (ratio, peak_mb) = bench.measure(size, agent.0.id(), &mut figures)?;
        met &= peak_mb <= MEMORY_TARGET_MB && (ratio >= TARGET_RATIO || size < arguments.size_mb);
    }
    let verdict = if met { "met" } else { "MISSED" };
    println!(
        "{figures}\ntargets ({TARGET_RATIO} times as fast at the whole size, at most {MEMORY_TARGET_MB} MB): {verdict}"
    );
    Ok(met)
}

fn until(what: &str, mut is_done: impl FnMut() -> bool) -> Result<()> {
    let began = Instant::now();
    while !is_done() {
        if began.elapsed() > DEADLINE {
            bail!("timed out waiting until {what}");
        }
        sleep(Duration::from_millis(100));
    }
    Ok(())
}

impl Bench<'_> {
    fn sempre(&self, words: &[&str]) -> Command {
        let mut command = Command::new(&self.binary);
        command.arg("--config").arg(self.root.join("m1.toml")).args(words);
        command
    }

    /// Starts a member that archives its oplog.
    fn start(&self) -> Result<Running> {
        let root = self.root;
        fs::set_permissions(root, fs::Permissions::from_mode(0o755))?;
        for name in ["m1", "repository", "restored"] {
            fs::DirBuilder::new().create(root.join(name))?;
            fs::set_permissions(root.join(name), fs::Permissions::from_mode(0o700))?;
            if tool::is_root() {
                own(&root.join(name), tool::USER)?;
            }
        }
        let ports = ["database", "read_write", "read_only", "rest", "peer"].iter().zip(PORT..);
        let ports: String = ports.map(|(name, port)| format!("{name} = {port}\n")).collect();
        let (dir, bin_dir) = (root.join("m1"), &self.bin_dir);
        let config = format!(
            "name = \"m1\"\ndir = {dir:?}\naddresses = [\"{ADDRESS}\"]\n[ports]\n{ports}[mongodb]\nbin_dir = {bin_dir:?}\n"
        );
        fs::write(root.join("m1.toml"), config)?;
        tool::done(&mut self.sempre(&["init", "--cluster", "backups", "--engine", "mongodb"]))?;
        let mut run = self.sempre(&["run", "--stop-with-input"]);
        run.stdin(Stdio::piped()).stdout(Stdio::null());
        let agent = Running(run.stderr(fs::File::create(root.join("m1.log"))?).spawn()?);
        until("the member serves", || {
            let status = tool::done(&mut self.sempre(&["status", "--json"])).unwrap_or_default();
            serde_json::from_str::<Value>(&status).is_ok_and(|status| status["writable"] == true)
        })?;
        tool::done(self.sempre(&["backup", "init", "main", "--dir"]).arg(root.join("repository")))?;
        Ok(agent)
    }

    /// Returns how many times as fast the restore was, and sempre's highest peak of memory.
    fn measure(&self, size: u64, agent: u32, figures: &mut Table) -> Result<(f64, f64)> {
        let run = |command: &mut Command| -> Result<(Value, Cost)> {
            tool::output("sync", &[])?;
            let (out, cost) = watch::run(command.arg("--json"), Some(agent), "sempre")?;
            Ok((serde_json::from_str(&out)?, cost))
        };
        let (_, backup) = run(&mut self.sempre(&["backup", "run", "--full"]))?;
        let (target, file) = (self.root.join("restored/data"), self.root.join("restored/small"));
        let (_, restore) = run(self.sempre(&["restore", "--target"]).arg(&target))?;
        fs::remove_dir_all(&target)?;
        let mut one = self.sempre(&["restore", "--database", "app", "--table", "small"]);
        let (extracted, extract) = run(one.args(["--to-backup", "--dump"]).arg(&file))?;
        ensure!(extracted["rows"] == 2000, "the collection is incomplete: {extracted}");
        fs::remove_file(&file)?;
        let theirs = self.mongorestore()?;
        let ratio = theirs.seconds / restore.seconds;
        let archiver = Cost { peak_mb: watch::largest_peak_mb(agent, "sempre"), ..Cost::default() };
        let fetched = extracted["fetched_bytes"].as_u64().unwrap_or_default() >> 20;
        let rows = [
            ("agent or archiver", &archiver, String::new()),
            ("full backup", &backup, String::new()),
            ("restore of a 1 MB collection", &extract, format!("{fetched} MB fetched")),
            ("restore", &restore, format!("{ratio:.2} times as fast")),
            ("mongorestore", &theirs, String::new()),
        ];
        for (operation, cost, remark) in rows {
            let seconds = Some(cost.seconds).filter(|seconds| *seconds > 0.0);
            let seconds = seconds.map(|seconds| format!("{seconds:.2}")).unwrap_or_default();
            let peak = format!("{:.0}", cost.peak_mb);
            figures.add_row([size.to_string(), operation.to_owned(), seconds, peak, remark]);
        }
        Ok((ratio, [archiver, backup, extract, restore].iter().fold(0.0, |a, c| c.peak_mb.max(a))))
    }

    /// Dumps the database, and measures its restore into an empty server.
    fn mongorestore(&self) -> Result<Cost> {
        let work = tempfile::tempdir_in(self.root.join("restored"))?;
        let (dump, data) = (work.path().join("dump"), work.path().join("data"));
        let mut command = Command::new(self.bin_dir.join("mongodump"));
        command.arg("--config").arg(self.root.join("m1/mongodump.yaml"));
        tool::done(command.args(["--db", "app", "--out"]).arg(&dump))?;
        fs::create_dir(&data)?;
        let (port, mut command) = (PORT + 5, Command::new(self.bin_dir.join("mongod")));
        command.args(["--nounixsocket", "--bind_ip", ADDRESS, "--port", &port.to_string()]);
        command.arg("--dbpath").arg(&data).stdin(Stdio::null()).stdout(Stdio::null());
        let _server = Running(command.spawn()?);
        until("the empty server listens", || {
            std::net::TcpStream::connect((ADDRESS, port)).is_ok()
        })?;
        tool::output("sync", &[])?;
        let mut command = Command::new(self.bin_dir.join("mongorestore"));
        command.args([
            "--host",
            &format!("{ADDRESS}:{port}"),
            "--numInsertionWorkersPerCollection=2",
        ]);
        Ok(watch::run(command.arg(&dump), None, "mongorestore")?.1)
    }
}
