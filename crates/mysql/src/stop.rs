//! A standby stops at once. Left to themselves both makes wait for a primary that may be lost, each in its own way
//! (`docs/adr/0056-standbys-stop-without-their-primary.md`).

use crate::{Error, Flavour, Result, Session};
use nix::{libc, unistd::Pid};
use std::{convert::Infallible, fs, time::Duration};
use tokio::time::{Instant, sleep};

/// The kernel's number for the thread of MariaDB that receives.
const RECEIVER: &str = "SELECT TID FROM information_schema.PROCESSLIST WHERE COMMAND = 'Slave_IO'";
/// So long that thread may wait for its primary at a time. One that was not told sees the connection end.
const FAREWELL_WITHIN: Duration = Duration::from_millis(20);
/// The C library keeps this signal for itself (nptl(7)): no program can block it or give it a meaning, and its handler does
/// nothing where another process has sent it. So all it does is to end a wait.
const INTERRUPT: i32 = 33;

/// The thread of MySQL that hands transactions to its workers, once it has no more of them.
const COORDINATOR: &str = "SELECT ID FROM information_schema.PROCESSLIST WHERE USER = 'system user' AND STATE LIKE 'Replica has read all relay log%'";
/// Its workers have taken back a part of a transaction within this time, or the step is tried again.
const ENDED_WITHIN: Duration = Duration::from_secs(30);
/// Between two looks at them.
const POLL: Duration = Duration::from_millis(2);

impl Session {
    /// No more is received. What was, is applied still.
    pub async fn stop_receiving(&mut self) -> Result<()> {
        let receiver = self.receiver().await?;
        let stopped = self.run([self.words("STOP SLAVE IO_THREAD")]);
        let Some(receiver) = receiver else { return stopped.await };
        tokio::select! {
            biased;
            stopped = stopped => stopped,
            never = receiver.hurry() => match never {},
        }
    }

    /// MariaDB's logs in at its primary once more to have its old connection ended, and waits a second for that.
    async fn receiver(&mut self) -> Result<Option<Thread>> {
        let (Flavour::Mariadb, Some(process)) = (self.flavour, self.process) else {
            return Ok(None);
        };
        let id = self.query(RECEIVER).await?.value().parse().ok();
        Ok(id.map(|id| Thread { process, id }))
    }

    /// Ends replication. All that came whole must be applied; the rest of a transaction that was cut off is
    /// thrown away.
    pub(crate) async fn stop_replicating(&mut self) -> Result<()> {
        self.stop_receiving().await?;
        if self.flavour == Flavour::Mysql {
            self.end_coordinator().await?;
        }
        self.run([self.words("STOP SLAVE")]).await
    }

    /// Asked to stop, it would wait a minute for the rest of a transaction; killed, it ends its workers in their order.
    /// They must not be killed themselves: behind one that had been given a transaction, the next waits for ever.
    async fn end_coordinator(&mut self) -> Result<()> {
        let ends = Instant::now() + ENDED_WITHIN;
        while self.status().await?.is_some_and(|status| status.applies) {
            if Instant::now() >= ends {
                let within = ENDED_WITHIN.as_secs();
                return Err(Error::Unfit(format!("replication does not stop within {within} s")));
            }
            let coordinator = self.query(COORDINATOR).await?;
            self.kill(&coordinator.rows).await;
            sleep(POLL).await;
        }
        Ok(())
    }
}

/// A thread of a server on this machine.
struct Thread {
    process: Pid,
    id: libc::pid_t,
}

impl Thread {
    /// Ends its waits for the network, again and again.
    async fn hurry(&self) -> Infallible {
        loop {
            sleep(FAREWELL_WITHIN).await;
            let status = fs::read_to_string(format!("/proc/{}/status", self.process));
            // With another C library the signal might end the server.
            if status.is_ok_and(|status| catches(&status, INTERRUPT)) {
                // SAFETY: a plain system call on numbers. It fails once the thread has ended.
                unsafe {
                    libc::syscall(libc::SYS_tgkill, self.process.as_raw(), self.id, INTERRUPT)
                };
            }
        }
    }
}

/// Has a process with this `/proc/PID/status` a handler for `signal`?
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
