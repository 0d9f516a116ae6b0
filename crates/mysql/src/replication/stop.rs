//! Stops replication on a standby promptly. By default, both flavours wait for a primary that may
//! be lost, each in its own way (ADR 56).

use crate::{Error, Flavour, Result, Session};
use nix::{libc, unistd::Pid};
use std::{convert::Infallible, fs, time::Duration};
use tokio::time::{Instant, sleep};

/// The kernel thread id of MariaDB's receiver.
const RECEIVER: &str = "SELECT TID FROM information_schema.PROCESSLIST WHERE COMMAND = 'Slave_IO'";
/// The longest time that the receiver may block on its primary. A primary that is not notified sees
/// the connection close.
const INTERRUPT_INTERVAL: Duration = Duration::from_millis(20);
/// The C library reserves this signal (nptl(7)). A program can neither block nor handle it, and the
/// library's handler ignores it if another process sent it. Its only effect is to interrupt a wait.
const INTERRUPT: i32 = 33;

/// MySQL's coordinator thread, once it has no more transactions for its workers.
const COORDINATOR: &str = "SELECT ID FROM information_schema.PROCESSLIST WHERE USER = 'system user' AND STATE LIKE \
     'Replica has read all relay log%'";
/// The time limit for the workers to roll back a partial transaction. The step is then retried.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// The polling interval.
const POLL: Duration = Duration::from_millis(2);

impl Session {
    /// Stops the receiver. The applier keeps running.
    pub async fn stop_receiving(&mut self) -> Result<()> {
        let receiver = self.receiver().await?;
        let stopped = self.run([self.translate("STOP SLAVE IO_THREAD")]);
        let Some(receiver) = receiver else { return stopped.await };
        tokio::select! {
            biased;
            stopped = stopped => stopped,
            never = receiver.interrupt_waits() => match never {},
        }
    }

    /// MariaDB's receiver thread. When it stops, it logs in to the primary to kill its old
    /// connection, and waits up to a second for that.
    async fn receiver(&mut self) -> Result<Option<Thread>> {
        let (Flavour::Mariadb, Some(process)) = (self.flavour, self.process) else {
            return Ok(None);
        };
        let id = self.query(RECEIVER).await?.value().parse().ok();
        Ok(id.map(|id| Thread { process, id }))
    }

    /// Stops replication. All complete transactions must be applied already; a partial transaction
    /// is discarded.
    pub(crate) async fn stop_replicating(&mut self) -> Result<()> {
        self.stop_receiving().await?;
        if self.flavour == Flavour::Mysql {
            self.end_coordinator().await?;
        }
        self.run([self.translate("STOP SLAVE")]).await
    }

    /// Stops the applier. The receiver keeps running.
    pub async fn stop_applying(&mut self) -> Result<()> {
        if self.flavour == Flavour::Mysql && self.link().await? != crate::ReplicationState::Streams
        {
            self.end_coordinator().await?;
        }
        self.run([self.translate("STOP SLAVE SQL_THREAD")]).await
    }

    /// Kills the coordinator, which then stops its workers in order. `STOP REPLICA` would wait a
    /// minute for the rest of a transaction. The workers must not be killed: the successor of a
    /// killed worker with a transaction waits forever.
    async fn end_coordinator(&mut self) -> Result<()> {
        let ends = Instant::now() + STOP_TIMEOUT;
        while self.status().await?.is_some_and(|status| status.applies) {
            if Instant::now() >= ends {
                let within = STOP_TIMEOUT.as_secs();
                return Err(Error::InvalidState(format!(
                    "replication did not stop within {within} s"
                )));
            }
            self.kill_selected(COORDINATOR).await?;
            sleep(POLL).await;
        }
        Ok(())
    }
}

/// A thread of a local server.
struct Thread {
    process: Pid,
    id: libc::pid_t,
}

impl Thread {
    /// Repeatedly interrupts the thread's network waits.
    async fn interrupt_waits(&self) -> Infallible {
        loop {
            sleep(INTERRUPT_INTERVAL).await;
            let status = fs::read_to_string(format!("/proc/{}/status", self.process));
            // With another C library, the signal could terminate the server.
            if status.is_ok_and(|status| catches(&status, INTERRUPT)) {
                // SAFETY: the system call takes only integers. It fails once the thread has exited.
                unsafe {
                    libc::syscall(libc::SYS_tgkill, self.process.as_raw(), self.id, INTERRUPT)
                };
            }
        }
    }
}

/// Whether the process with this `/proc/PID/status` has a handler for `signal`.
fn catches(status: &str, signal: i32) -> bool {
    let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:"));
    let caught = caught.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    caught.is_some_and(|mask| mask & (1 << (signal - 1)) != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_process_with_a_handler_is_interrupted() {
        assert!(catches("SigIgn:\t0000000000001000\nSigCgt:\t00000001000066e9\n", INTERRUPT));
        assert!(!catches("SigIgn:\t0000000100000000\nSigCgt:\t00000002800066e9\n", INTERRUPT));
        assert!(!catches("", INTERRUPT));
    }
}
