//! Other people's tools give the same results before and after the adoption of a server.
//!
//! Each test runs one round of its tools on a plain server. That server then becomes the member `a`.
//! The second round spans a switchover to `b`, and the third one a crash of `b`.

mod mariadb_and_mysql;
mod postgresql;

use crate::common::{Background, cluster::Cluster, http_get, until};
use sempre_test_support::free_port;
use std::{
    collections::BTreeSet,
    fs::{self, File},
    path::{Path, PathBuf},
    process::Command,
};

/// Each round inserts 110 rows, updates 10 and deletes 10.
const CHANGES: usize = 130;

/// A file that `scripts/neighbors.sh` has installed.
fn installed(name: &str) -> PathBuf {
    Path::new("/var/tmp/sempre-neighbors").join(name)
}

/// What happens in the middle of a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    Nothing,
    Switchover,
    Crash,
}

impl Event {
    fn cause(self, cluster: &mut Cluster) {
        match self {
            Self::Nothing => {}
            Self::Switchover => {
                cluster.until_protected_by(1);
                cluster.switchover(&["--to", "b"]);
                cluster.until_protected_by(1);
            }
            Self::Crash => {
                cluster.until_protected_by(1);
                cluster.kill_members(&["b"]);
                cluster.primary_is("a");
            }
        }
    }

    /// The port of `a` for a client that writes: the plain server's, or the read-write port.
    fn write_port(self, cluster: &Cluster) -> u16 {
        cluster.member("a").port + u16::from(self != Self::Nothing)
    }

    /// The value of a metric that says whether `a` is a standby afterwards.
    fn standby_metric(self) -> u8 {
        u8::from(self == Self::Switchover)
    }
}

/// A running tool whose standard output is kept in a file.
struct Tool {
    process: Background,
    output: PathBuf,
}

impl Tool {
    fn start(command: &mut Command, cluster: &Cluster, name: &str) -> Self {
        let output = cluster.folder.path().join(format!("{name}.out"));
        let child = command.stdout(File::create(&output).unwrap()).spawn().unwrap();
        Self { process: Background(child), output }
    }

    /// Waits until `select` finds something in the complete lines. The tool must keep running.
    fn until<T>(&mut self, what: &str, select: impl Fn(&str) -> Option<T>) -> T {
        until(what, || {
            let exit = self.process.0.try_wait().unwrap();
            let output = fs::read_to_string(&self.output).unwrap();
            assert!(exit.is_none(), "the tool ended with {exit:?} before {what}: {output}");
            select(output.rsplit_once('\n')?.0)
        })
    }
}

/// An exporter of Prometheus.
struct Exporter {
    address: String,
    _process: Background,
}

impl Exporter {
    fn start(command: &mut Command) -> Self {
        let address = format!("127.0.0.1:{}", free_port());
        let child = command.arg(format!("--web.listen-address={address}")).spawn().unwrap();
        Self { address, _process: Background(child) }
    }

    /// Waits for a scrape that has these samples and no failed collector. Returns the names of its
    /// metrics. The first scrape after a restart of the server can fail.
    fn until_samples(&self, samples: &[&str]) -> BTreeSet<String> {
        let has_failed = |line: &str| line.contains("_collector_success{") && line.ends_with(" 0");
        let page = until(&format!("the exporter reports {samples:?}"), || {
            let page = http_get(&self.address, "/metrics")?;
            let has_all = samples.iter().all(|sample| page.lines().any(|line| line == *sample));
            (has_all && !page.lines().any(has_failed)).then_some(page)
        });
        let names = page.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
        names.map(str::to_owned).collect()
    }
}

/// The results of the tools in one round.
struct Results {
    /// The row changes that the reader of the log has printed.
    changes: Vec<String>,
    /// The contents of the database afterwards.
    data: String,
    /// The names of the exporter's metrics.
    metrics: BTreeSet<String>,
}

impl Results {
    fn assert_same_as(&self, plain: &Self, event: Event) {
        assert_eq!(self.changes.len(), CHANGES, "{event:?}");
        assert_eq!(self.changes, plain.changes, "{event:?}");
        assert_eq!(self.data, plain.data, "{event:?}");
        let lost: Vec<_> = plain.metrics.difference(&self.metrics).collect();
        assert!(lost.is_empty(), "{event:?}: the exporter no longer has {lost:?}");
    }
}
