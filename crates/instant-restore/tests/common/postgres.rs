//! A private PostgreSQL server that runs as the user `postgres` on a Unix socket.

use anyhow::{Context, Result, ensure};
use sempre_test_support::{
    postgres::{command, prepare},
    process::{Process, Signal},
};
use std::{
    fs,
    io::Write,
    path::{Path, PathBuf},
    process::{Child, Command, Output, Stdio},
    sync::{
        Mutex,
        atomic::{AtomicU32, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

static NEXT_PORT: AtomicU32 = AtomicU32::new(0);

pub struct Postgres {
    pub data: PathBuf,
    sockets: PathBuf,
    port: String,
    postmaster: Mutex<Option<Process>>,
}

/// The user and group ID of `postgres`.
pub fn user() -> Result<(u32, u32)> {
    let user = nix::unistd::User::from_name("postgres")?.context("there is no user postgres")?;
    Ok((user.uid.as_raw(), user.gid.as_raw()))
}

/// Creates a directory owned by `postgres`.
pub fn make_dir(path: &Path) -> Result<()> {
    fs::create_dir(path)?;
    let user = user()?;
    Ok(std::os::unix::fs::chown(path, Some(user.0), Some(user.1))?)
}

fn done(mut command: Command) -> Result<String> {
    let Output { status, stdout, stderr } = command.output()?;
    let (stdout, stderr) = (String::from_utf8_lossy(&stdout), String::from_utf8_lossy(&stderr));
    ensure!(status.success(), "{command:?}: {status}\n{stdout}\n{stderr}");
    Ok(stdout.trim().to_owned())
}

impl Postgres {
    /// The database in `data`.
    pub fn at(data: &Path) -> Result<Self> {
        Self::with_sockets(data, data.with_extension("sockets"))
    }

    /// With its socket and log elsewhere.
    pub fn with_sockets(data: &Path, sockets: PathBuf) -> Result<Self> {
        let number = std::process::id() * 64 + NEXT_PORT.fetch_add(1, Ordering::Relaxed);
        fs::create_dir_all(&sockets)?;
        let user = user()?;
        std::os::unix::fs::chown(&sockets, Some(user.0), Some(user.1))?;
        let port = (10_000 + number % 50_000).to_string();
        let postmaster = Mutex::default();
        Ok(Self { data: data.to_owned(), sockets, port, postmaster })
    }

    pub fn from_template(data: &Path) -> Result<Self> {
        prepare(data, &["--data-checksums"]);
        Self::at(data)
    }

    pub fn start(&self) -> Result<()> {
        let mut start = command("pg_ctl");
        let sockets = self.sockets.display();
        let options = format!(
            "-c listen_addresses='' -c unix_socket_directories={sockets} -p {} -c max_wal_size=256MB \
             -c checkpoint_timeout=30s -c shared_buffers=32MB -c bgwriter_delay=20ms -c autovacuum_naptime=1s",
            self.port
        );
        let log = self.sockets.join("log");
        start.args(["-w", "-t", "120", "-o", &options, "-l"]).arg(&log).arg("-D").arg(&self.data);
        // The server would keep our pipes open.
        start.arg("start").stdout(Stdio::null()).stderr(Stdio::null());
        let earlier = self.log().len();
        let status = start.status()?;
        ensure!(status.success(), "{status}\n{}", &self.log()[earlier..]);
        let pid = fs::read_to_string(self.data.join("postmaster.pid"))?;
        let pid = pid.lines().next().context("postmaster.pid is empty")?.parse()?;
        *self.postmaster.lock().unwrap() = Some(Process::open(pid)?);
        Ok(())
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.sockets.join("log")).unwrap_or_default()
    }

    pub fn stop(&self, how: &str) -> Result<()> {
        let mut stop = command("pg_ctl");
        stop.args(["-w", "-t", "120", "-m", how, "stop", "-D"]).arg(&self.data);
        done(stop)?;
        self.postmaster.lock().unwrap().take();
        Ok(())
    }

    fn client(&self, name: &str) -> Command {
        let mut client = command(name);
        client.arg("-h").arg(&self.sockets).args(["-p", &self.port]);
        client
    }

    pub fn query(&self, sql: &str) -> Result<String> {
        let mut psql = self.client("psql");
        psql.args(["-X", "-A", "-t", "-q", "-v", "ON_ERROR_STOP=1", "-d", "postgres", "-c", sql]);
        done(psql)
    }

    pub fn bench(&self, args: &[&str]) -> Result<String> {
        let mut pgbench = self.client("pgbench");
        pgbench.args(args).arg("postgres");
        done(pgbench)
    }

    /// Runs pgbench in the background until it is stopped or fails.
    pub fn bench_in_background(&self, args: &[&str]) -> Result<Child> {
        let mut pgbench = self.client("pgbench");
        pgbench.args(args).arg("postgres").stdout(Stdio::piped()).stderr(Stdio::piped());
        Ok(pgbench.spawn()?)
    }

    /// Inserts numbers one after the other into `numbers`; each line of output is one that was
    /// acknowledged. Ends when the database does.
    pub fn numbers(&self, from: u64) -> Result<Child> {
        let mut psql = self.client("psql");
        // `RETURNING` would print before the commit.
        psql.args(["-X", "-A", "-t", "-q", "-v", "ON_ERROR_STOP=1", "-d", "postgres"]);
        psql.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = psql.spawn()?;
        let mut stdin = child.stdin.take().expect("it is piped");
        std::thread::spawn(move || {
            let mut n = from;
            // Ends when psql does. A full pipe holds it back.
            while writeln!(stdin, "insert into numbers values ({n});\n\\echo {n}").is_ok() {
                n += 1;
            }
        });
        Ok(child)
    }

    /// Crashes the server with all its processes, even if its files are unreadable.
    pub fn crash(&self) {
        let Some(postmaster) = self.postmaster.lock().unwrap().take() else { return };
        let deadline = Instant::now() + Duration::from_secs(20);
        // The server may have exited already.
        let _ = postmaster.signal(Signal::SIGQUIT);
        while Path::new(&format!("/proc/{}", postmaster.pid)).exists() && Instant::now() < deadline
        {
            thread::sleep(Duration::from_millis(20));
        }
        let _ = postmaster.signal(Signal::SIGKILL);
    }

    /// Verifies all tables and indexes.
    pub fn check(&self) -> Result<()> {
        self.query("create extension if not exists amcheck")?;
        let mut amcheck = self.client("pg_amcheck");
        amcheck.args(["--heapallindexed", "--parent-check", "-a", "-j", "2"]);
        let output = done(amcheck)?;
        ensure!(output.is_empty(), "{output}");
        Ok(())
    }

    /// Verifies the page checksums of a stopped database.
    pub fn checksums(&self) -> Result<()> {
        let mut checksums = command("pg_checksums");
        checksums.arg("--check").arg("-D").arg(&self.data);
        done(checksums).map(drop)
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        self.crash();
    }
}
