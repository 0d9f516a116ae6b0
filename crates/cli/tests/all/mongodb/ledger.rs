//! Writers that record the time and the oplog timestamp of every acknowledgement,
//! and the comparison of restored data with them.

use crate::{
    common::until,
    mongodb::rig::{self, Load, eval},
};
use serde::Deserialize;
use serde_json::Value;
use std::{collections::BTreeSet, process::Command};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/all/mongodb/ledger.py");
/// The expression for the IDs of all stored writes.
pub const STORED: &str = "app.ledger.distinct('_id')";

/// The writers, while they run.
pub struct Writers(Load, String);

#[derive(Deserialize)]
struct Write {
    id: String,
    began_ms: u64,
    acknowledged: Option<Acknowledgement>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
pub struct Acknowledgement {
    pub ms: u64,
    /// The oplog timestamp of the write, or a later one if the driver retried it.
    pub stamp: (u32, u32),
}

/// A recovery target.
#[derive(Clone, Copy, Debug)]
pub enum Target {
    Time(u64),
    Oplog((u32, u32)),
}

/// The writes of each writer, in order.
pub struct Ledger(Vec<Vec<Write>>);

impl Writers {
    pub fn start(uri: &str) -> Self {
        let mut command = Command::new(rig::variable("SEMPRE_PYMONGO_PYTHON"));
        command.args([SCRIPT, uri]);
        Self(Load::of(command), uri.into())
    }

    /// Waits until further writes have been stored.
    pub fn until_progress(&self) {
        let count = || eval(&self.1, "app.ledger.count_documents({})").ok()?.as_u64();
        let before = until("the writes are counted", count);
        until("the writers have written", || count().filter(|now| *now >= before + 30));
    }

    pub fn finish(self) -> Ledger {
        Ledger(serde_json::from_value(self.0.report()).unwrap())
    }
}

impl Target {
    pub fn options(self) -> [String; 2] {
        match self {
            Target::Time(ms) => {
                let time = jiff::Timestamp::from_millisecond(ms.try_into().unwrap()).unwrap();
                ["--to-time".into(), time.to_string()]
            }
            Target::Oplog((seconds, n)) => ["--to-oplog".into(), format!("{seconds}:{n}")],
        }
    }
}

impl Ledger {
    /// The acknowledgements of the writes that began and ended in this period.
    pub fn between(&self, from_ms: u64, to_ms: u64) -> Vec<Acknowledgement> {
        let writes = self.0.iter().flatten().filter(|write| write.began_ms > from_ms);
        writes.filter_map(|write| write.acknowledged).filter(|ack| ack.ms < to_ms).collect()
    }

    /// Asserts that `stored` has every write that was acknowledged up to the target, and no later
    /// one. `resumed` is the period in which an in-place restore took over: the writes that were
    /// acknowledged after it must be stored too.
    pub fn expect(&self, stored: &Value, target: Target, resumed: Option<(u64, u64)>) {
        let stored: BTreeSet<String> = serde_json::from_value(stored.clone()).unwrap();
        for writes in &self.0 {
            let mut previous: Option<Acknowledgement> = None;
            for write in writes {
                let ack = write.acknowledged;
                let (is_earlier, is_later) = match target {
                    Target::Time(ms) => (ack.is_some_and(|ack| ack.ms <= ms), write.began_ms > ms),
                    Target::Oplog(stamp) => (
                        ack.is_some_and(|ack| ack.stamp <= stamp),
                        previous.is_some_and(|previous| previous.stamp >= stamp),
                    ),
                };
                let (is_discarded, is_new) = resumed.map_or((true, false), |(began, ended)| {
                    let ms = ack.map_or(u64::MAX, |ack| ack.ms);
                    (ms < began, ack.is_some() && write.began_ms > ended)
                });
                let (id, is_stored) = (&write.id, stored.contains(&write.id));
                assert!(
                    is_stored || !(is_earlier || is_new),
                    "{id} is lost at {target:?}: {ack:?}"
                );
                assert!(
                    !(is_stored && is_later && is_discarded),
                    "{id} is after {target:?}: {ack:?}"
                );
                previous = ack.or(previous);
            }
        }
    }
}
