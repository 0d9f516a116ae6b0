//! Waits for work whose duration grows with the data, for as long as its processes do I/O.

use std::{collections::BTreeMap, fs, time::Duration};
use tokio::{task::spawn_blocking, time::sleep};

/// The samples in one period.
const SAMPLES: u32 = 16;
/// Less I/O in a period is no progress. A process that is stuck may still poll and write its log.
const PROGRESS_BYTES: u64 = 256 << 10;

/// The state of a process and its descendants.
#[derive(Default)]
struct Sample {
    /// The bytes that each thread has read and written.
    bytes: BTreeMap<u32, u64>,
    waits_for_disk: bool,
}

/// Returns the result of `work`, or `None` after a whole `period` in which process `pid` and its
/// descendants have made no progress. If they cannot be inspected, that is the first period.
///
/// A long `fsync` transfers nothing, so waiting for the disk most of the time is progress too. No
/// signal would end that wait.
pub async fn while_progressing<T>(
    pid: Option<u32>,
    period: Duration,
    work: impl Future<Output = T>,
) -> Option<T> {
    tokio::select! {
        biased;
        result = work => Some(result),
        () = stalls(pid, period) => None,
    }
}

async fn stalls(pid: Option<u32>, period: Duration) {
    while makes_progress(pid, period).await {}
}

/// Watches process `pid` and its descendants for one `period`, as [`while_progressing`] does.
pub async fn makes_progress(pid: Option<u32>, period: Duration) -> bool {
    let (mut last, mut bytes, mut waits) = (None, 0, 0);
    for _ in 0..SAMPLES {
        sleep(period / SAMPLES).await;
        let now = spawn_blocking(move || sample(pid)).await.unwrap_or_default();
        bytes += last.map_or(0, |last| now.bytes_since(&last));
        waits += u32::from(now.waits_for_disk);
        last = Some(now);
    }
    bytes >= PROGRESS_BYTES || waits >= SAMPLES / 2
}

impl Sample {
    fn bytes_since(&self, earlier: &Self) -> u64 {
        let before = |thread| earlier.bytes.get(thread).copied().unwrap_or(0);
        self.bytes.iter().map(|(thread, now)| now.saturating_sub(before(thread))).sum()
    }
}

/// Reads each thread, because the counters of a process include those of its exited children.
fn sample(root: Option<u32>) -> Sample {
    let (mut sample, mut open) = (Sample::default(), Vec::from_iter(root));
    while let Some(pid) = open.pop() {
        for thread in fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten() {
            let Ok(id) = thread.file_name().to_string_lossy().parse() else { continue };
            let read = |name| fs::read_to_string(thread.path().join(name)).unwrap_or_default();
            let counter = |line: &str| line.split_once("char: ")?.1.parse::<u64>().ok();
            sample.bytes.insert(id, read("io").lines().filter_map(counter).sum());
            sample.waits_for_disk |=
                read("stat").rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('D'));
            open.extend(read("children").split_whitespace().flat_map(str::parse::<u32>));
        }
    }
    sample
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Stdio;
    use tokio::process::Command;

    /// Whether a shell script, which ends when its output is closed, is waited for three periods.
    async fn is_awaited(script: &str) -> bool {
        let mut shell = Command::new("sh");
        shell.args(["-c", script]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = shell.kill_on_drop(true).spawn().unwrap();
        let (mut output, mut sink) = (child.stdout.take().unwrap(), tokio::io::sink());
        let period = Duration::from_secs(1);
        let work = tokio::time::timeout(3 * period, tokio::io::copy(&mut output, &mut sink));
        while_progressing(child.id(), period, work).await.is_some()
    }

    #[tokio::test]
    async fn only_the_io_of_a_process_or_its_children_extends_the_wait() {
        assert!(is_awaited("cat /dev/zero; true").await);
        assert!(!is_awaited("read line").await);
    }
}
