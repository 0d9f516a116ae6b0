//! The transactions that a wrong replay spoils although it gives the same results.

use super::{Client, now_us};
use crate::{
    client::Protocol,
    history::check::{Kind, Lock, Role, Transaction},
};
use anyhow::{Context, Result};
use std::time::Duration;
use tokio::time::sleep;

/// The seconds for which a holder sleeps in the server before it locks, and so does its replay. With the
/// third value a direct client comes first. The last one outlasts the barrier.
const SLOW_STARTS: [&str; 4] = ["0", "0", "0.2", "0.7"];
/// A holder keeps its lock for this time and two pauses, so it has the lock at most faults.
const HOLD: Duration = Duration::from_millis(600);

impl Client {
    /// Works under the lock of a ledger. No result shows whether another client has had the lock.
    pub(super) async fn under_lock(&mut self, seen: &mut Transaction) -> Result<()> {
        let (sql, ledger, is_holder) = (self.sql, self.ledger, seen.role == Role::Holder);
        if is_holder {
            let seconds = SLOW_STARTS[self.below(SLOW_STARTS.len() as u64) as usize];
            let start = format!("select id, {}({seconds}) from numbers where id = 0", sql.sleep);
            self.run(&start, &[]).await?;
        }
        let only_locks = seen.kind == Kind::Locker;
        let column = if only_locks { sql.server } else { "id" };
        let lock = format!("select {column} from ledgers where id = ? for update");
        let server = self.run(&lock, &[ledger]).await?.pop().filter(|_| only_locks);
        let from_us = now_us();
        match seen.kind {
            Kind::Ledger => {
                let key = self.insert_order(seen).await?;
                self.post(seen.number, key).await?;
            }
            Kind::Queue => {
                let insert = format!("insert into jobs (txn) values (?){}", sql.returning);
                let key = self.run(&insert, &[seen.number]).await?.pop().context("no id")?;
                seen.job_id = Some(key);
                self.run("delete from jobs where id = ?", &[key]).await?;
                self.post(seen.number, key).await?;
            }
            Kind::Watermark => {
                let highest = self.run("select coalesce(max(id), 0) from orders", &[]).await?.pop();
                let mark = "update ledgers set last_key = greatest(last_key, ?) where id = ?";
                self.run(mark, &[highest.unwrap_or(0), ledger]).await?;
            }
            _ => {}
        }
        if is_holder {
            sleep(HOLD).await;
            self.think().await;
            self.think().await;
        }
        let lock = seen.lock.insert(Lock { ledger, from_us, until_us: now_us(), server });
        if only_locks {
            return self.control("rollback").await;
        }
        seen.may_commit = true;
        self.control("commit").await?;
        if is_holder {
            let query = format!("select {}", sql.server);
            let answer = self.session.numbers(Protocol::Text, &query, &[]).await;
            lock.server = answer.unwrap_or_default().pop();
        }
        Ok(())
    }

    /// The server notes a key that is out of order, because a result would make the replay fail.
    async fn post(&mut self, number: i64, key: i64) -> Result<()> {
        let post = "update ledgers set late_txn = case when last_key > ? then ? else late_txn end, \
                    last_key = ? where id = ?";
        self.run(post, &[key, number, key, self.ledger]).await.map(drop)
    }

    /// Stores a time that [`Self::overwrite`] has written, without reading it.
    pub(super) async fn copy(&mut self, seen: &mut Transaction) -> Result<()> {
        let copy = match self.below(2) {
            0 => "insert into effects (txn, at_us) select ?, at_us from sources",
            _ => "insert into effects (txn, at_us) values (?, (select max(at_us) from stamps))",
        };
        self.run(copy, &[seen.number]).await?;
        seen.answered_us = Some(now_us());
        sleep(HOLD).await;
        Ok(())
    }

    /// Each value is a time before its own commit.
    pub(super) async fn overwrite(&mut self) -> Result<()> {
        self.run("update sources set at_us = ? where id = 0", &[now_us()]).await?;
        self.run("insert into stamps values (?)", &[now_us()]).await.map(drop)
    }

    /// Inserts into one gap, and locks the other one. InnoDB cannot replay two of these in sequence.
    pub(super) async fn gap(&mut self, seen: &mut Transaction) -> Result<()> {
        let (own, other) = if self.index % 2 == 0 { (0, 100) } else { (100, 0) };
        let slot = own + 1 + self.below(40) as i64;
        self.insert_order(seen).await?;
        self.run("insert into slots values (?)", &[slot]).await?;
        self.think().await;
        self.run("select id from slots where id = ? for update", &[other + 50]).await?;
        self.think().await;
        self.run("delete from slots where id = ?", &[slot]).await.map(drop)
    }

    /// Stores `now()` twice. Only the first value is delivered.
    pub(super) async fn timed(&mut self, seen: &mut Transaction) -> Result<()> {
        self.insert_order(seen).await?;
        let returned = "insert into times (txn) values (?) returning txn, created";
        self.run(returned, &[seen.number]).await?;
        seen.answered_us = Some(now_us());
        self.think().await;
        let later = match self.below(3) {
            0 => "insert into times (txn, created) values (?, now())",
            _ => "insert into times (txn) values (?)",
        };
        self.run(later, &[seen.number]).await.map(drop)
    }
}
