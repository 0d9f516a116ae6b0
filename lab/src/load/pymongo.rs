//! The write workload for MongoDB. The writers are threads of a PyMongo process, which reports each
//! result on its standard output.
//!
//! The driver has its default settings and majority write concern. It retries a write once, and
//! repeats a transaction that failed with a transient error.

use super::{Ack, Load, Options, Report, STATEMENT_TIMEOUT, Shared, count, with};
use crate::{mongodb::client, rig::Base};
use anyhow::{Context, Result, bail};
use rustix::time::{ClockId, clock_gettime};
use serde::Deserialize;
use std::time::{Duration, Instant};
use tokio::{
    io::{AsyncBufReadExt, BufReader, Lines},
    process::{ChildStdout, Command},
    sync::watch,
    time::timeout,
};

/// A line of the output of `client.py write`. Times are seconds of the monotonic clock.
#[derive(Debug, Deserialize)]
#[serde(tag = "event", rename_all = "lowercase")]
enum Event {
    Acked { writer: usize, number: i64, sent_s: f64, acked_s: f64 },
    Retried { writer: usize },
    Failed { writer: usize, text: String },
    Stored { rows: Vec<(usize, i64)> },
}

/// Records the events of the writers.
struct Recorder {
    began: Instant,
    /// The monotonic clock at `began`.
    began_s: f64,
    logs: Vec<Shared>,
}

impl Load {
    /// Starts the writers on the application host. They connect to `uri` instead of the target.
    pub fn start_pymongo(base: &Base, uri: &str, options: &Options) -> Result<Self> {
        let mut command = Command::from(client::command(base, "write")?);
        command.args([uri, &options.table]).kill_on_drop(true);
        command.arg(format!("--writers={}", options.writers));
        command.arg(format!("--period-s={}", options.period.as_secs_f64()));
        command.arg(format!("--think-s={}", options.think.as_secs_f64()));
        command.args(options.transactions.then_some("--transactions"));
        let (began, clock) = (Instant::now(), clock_gettime(ClockId::Monotonic));
        let began_s = clock.tv_sec as f64 + clock.tv_nsec as f64 / 1e9;
        let logs: Vec<Shared> = (0..options.writers).map(|_| Shared::default()).collect();
        let recorder = Recorder { began, began_s, logs: logs.clone() };
        let (stop, stopped) = watch::channel(false);
        let rest = base.app.spawn(recorder.run(command, options.period, stopped));
        Ok(Self { began, stop, logs, writers: Vec::new(), rest })
    }
}

impl Recorder {
    /// Runs the process until `stop` is set, then compares the acknowledgements with the rows.
    async fn run(
        self,
        mut command: Command,
        period: Duration,
        mut stop: watch::Receiver<bool>,
    ) -> Result<Report> {
        let mut child = command.spawn().context("could not start PyMongo")?;
        let mut lines = BufReader::new(child.stdout.take().context("no pipe")?).lines();
        let mut rows = std::pin::pin!(self.record_until_stored(&mut lines));
        tokio::select! {
            early = &mut rows => {
                early?;
                bail!("the writers ended before they were stopped");
            }
            _ = stop.wait_for(|stop| *stop) => {}
        }
        let ended = Instant::now();
        drop(child.stdin.take());
        let rows = timeout(STATEMENT_TIMEOUT, rows).await;
        let rows = rows.context("the documents could not be read back after the load")??;
        // A driver replaces its connections unnoticed, so no idle session is checked.
        Ok(count((self.began, ended), period, true, &self.logs, &rows))
    }

    async fn record_until_stored(
        &self,
        lines: &mut Lines<BufReader<ChildStdout>>,
    ) -> Result<Vec<(usize, i64)>> {
        let at = |s: f64| self.began + Duration::from_secs_f64((s - self.began_s).max(0.0));
        let log = |writer: usize| self.logs.get(writer).context("PyMongo named an unknown writer");
        while let Some(line) = lines.next_line().await? {
            match serde_json::from_str(&line).with_context(|| format!("PyMongo printed {line}"))? {
                Event::Acked { writer, number, sent_s, acked_s } => {
                    let ack = Ack { number, sent: at(sent_s), acked: at(acked_s) };
                    with(log(writer)?, |log| log.acks.push(ack));
                }
                Event::Retried { writer } => with(log(writer)?, |log| log.retried += 1),
                Event::Failed { writer, text } => with(log(writer)?, |log| log.failed(text)),
                Event::Stored { rows } => return Ok(rows),
            }
        }
        bail!("PyMongo has exited; see logs/{}", client::LOG)
    }
}
