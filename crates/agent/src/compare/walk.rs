//! Visits the databases, tables and chunks of one comparison, and fills its report.

use super::{
    Comparer, Report,
    pair::{Pair, Verdict},
    protocol::{Cause, Request},
    remote::{Failure, Remote},
};
use sempre_api::compare::{CompareFinding, CompareOptions, DEFAULT_DUTY_PERCENT};
use sempre_engine::compare::{DataObject, ObjectKind, Plan, Read, Reading, Select};
use sempre_model::{ClusterState, MemberId};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::{collections::BTreeSet, time::Duration};
use tokio::time::sleep;

/// The time that the read of a chunk should take. It holds a snapshot and a table lock.
const CHUNK_TIME: Duration = Duration::from_millis(100);
const FIRST_CHUNK_ROWS: u64 = 2_000;
/// A smaller chunk gets this much time, because a loaded server may need longer for any statement.
const SMALL_CHUNK_TIME: Duration = Duration::from_millis(500);
const CHUNK_ROWS_MAX: u64 = 200_000;
/// The attempts of a step. Concurrent DDL makes single attempts fail.
const ATTEMPTS_MAX: u32 = 12;
/// A step is not repeated once its failures have used this much of a server's time.
const WASTED_MAX: Duration = Duration::from_secs(30);
/// The successive reports of corruption that count as a difference.
const DAMAGED_ATTEMPTS: u32 = 3;
/// The length of a list in the report.
const FINDINGS_MAX: usize = 1_000;

/// The failures of one step.
#[derive(Default)]
struct Attempts {
    failed: u32,
    damaged: u32,
    wasted: Duration,
}

/// The progress within one object.
struct Cursor {
    from: Value,
    rows: u64,
    is_quick: bool,
}

pub struct Walk<'a> {
    remote: Remote<'a>,
    state: &'a ClusterState,
    options: &'a CompareOptions,
    report: &'a Report,
}

impl<'a> Walk<'a> {
    pub fn new(
        comparer: &'a Comparer,
        state: &'a ClusterState,
        options: &'a CompareOptions,
        report: &'a Report,
    ) -> Self {
        let first = report.borrow().clone();
        let duty = options.duty_percent.unwrap_or(DEFAULT_DUTY_PERCENT);
        let remote = Remote::new(comparer, first.id, (state.generation, first.primary), duty);
        Self { remote, state, options, report }
    }

    pub async fn run(&self) {
        let mut databases: BTreeSet<String> =
            self.list(&DataObject::all(), Request::Databases).await;
        databases.retain(|name| self.options.database.as_ref().is_none_or(|only| only == name));
        self.compare(&DataObject::new(ObjectKind::Accounts, "", "")).await;
        for name in &databases {
            let database = DataObject::new(ObjectKind::Database, name, "");
            let mut objects = self.list(&database, Request::Objects(name.clone())).await;
            objects.retain(|object| self.options.includes(object));
            let tables = objects.iter().filter(|object| object.kind == ObjectKind::Definition);
            let tables = tables.count() as u64;
            self.report.send_modify(|report| report.tables_listed += tables);
            self.compare(&database).await;
            for object in &objects {
                self.compare(object).await;
            }
        }
        for member in self.members(&DataObject::all()).unwrap_or_default() {
            // An idle reader also ends by itself.
            let _ = self.remote.ask::<()>(&member, None, Request::Close).await;
        }
        let report = self.report.borrow().clone();
        let is_unknown = (self.options.database.is_some() && databases.is_empty())
            || (self.options.table.is_some() && report.tables_listed == 0);
        if is_unknown && report.undecided.is_empty() {
            self.give_up("no member has a database or table with the given name".into());
        }
    }

    /// Ends the comparison for all members.
    pub fn give_up(&self, detail: String) {
        let finding = CompareFinding { member: None, object: DataObject::all(), detail };
        self.report.send_modify(|report| report.undecided.push(finding));
    }

    /// The primary, then the members that still need a verdict on the object. `None` if none does.
    fn members(&self, object: &DataObject) -> Option<Vec<MemberId>> {
        let report = self.report.borrow();
        let differences =
            report.differences.iter().filter(|f| !f.object.table.is_empty() || f.object == *object);
        let closed: Vec<_> =
            differences.chain(&report.undecided).filter(|f| f.object.covers(object)).collect();
        let is_open = |name: &&MemberId| {
            closed.iter().all(|finding| finding.member.as_ref().is_some_and(|m| m != *name))
        };
        let all = [&report.primary].into_iter().chain(&report.members);
        let open: Vec<_> = all.filter(is_open).cloned().collect();
        (open.len() > 1 && open[0] == report.primary).then_some(open)
    }

    /// The union of the members' lists.
    async fn list<T>(&self, within: &DataObject, request: Request) -> BTreeSet<T>
    where
        T: DeserializeOwned + Ord,
    {
        let mut attempts = Attempts::default();
        while let Some(members) = self.members(within) {
            let members: Vec<_> = members.iter().collect();
            let lists = async {
                let position = self.remote.position(false).await?;
                self.remote.ask_each::<Vec<T>>(&members, Some(&position), request.clone()).await
            };
            match lists.await {
                Ok(lists) => return lists.into_iter().flatten().collect(),
                Err(failure) => self.failed(within, failure, &mut attempts).await,
            }
        }
        BTreeSet::new()
    }

    async fn compare(&self, object: &DataObject) {
        let is_suspect = self.state.comparisons.differences.iter().any(|d| d.object.covers(object));
        let is_quick = self.options.quick && !is_suspect;
        let is_left_out = is_quick && object.kind == ObjectKind::Index;
        if is_left_out || !self.options.includes(object) || self.members(object).is_none() {
            return;
        }
        self.report.send_modify(|report| {
            report.current = object.to_string();
            report.tables += u64::from(object.kind == ObjectKind::Definition);
        });
        let mut cursor = Cursor { from: Value::Null, rows: FIRST_CHUNK_ROWS, is_quick };
        let mut attempts = Attempts::default();
        while let Some(members) = self.members(object) {
            self.remote.throttle().await;
            match self.step(object, &members, &mut cursor).await {
                Ok(true) => attempts = Attempts::default(),
                Ok(false) => return,
                Err(failure) => {
                    if failure.cause != Cause::Damaged {
                        cursor.rows = cursor.rows.div_ceil(2);
                    }
                    self.failed(object, failure, &mut attempts).await;
                }
            }
        }
    }

    /// Compares one chunk or definition. Returns whether the object has more.
    async fn step(
        &self,
        object: &DataObject,
        members: &[MemberId],
        cursor: &mut Cursor,
    ) -> Result<bool, Failure> {
        let remote = &self.remote;
        let (chunk, next, select) = if matches!(object.kind, ObjectKind::Rows | ObjectKind::Index) {
            let (rows, select) =
                if cursor.is_quick { (1, Select::Any) } else { (cursor.rows, Select::Total) };
            let request = Request::Plan { object: object.clone(), from: cursor.from.clone(), rows };
            match remote.ask(&remote.primary, None, request).await? {
                Plan::Chunk { chunk, next } => (chunk, next, select),
                Plan::Skip(why) => {
                    self.skip(object, why);
                    return Ok(false);
                }
            }
        } else {
            (Value::Null, None, Select::InBuckets(1, vec![0]))
        };
        let position = remote.position(false).await?;
        let read = Read { object: object.clone(), chunk, select, position };
        let members: Vec<_> = members.iter().collect();
        let readings: Vec<Reading> =
            remote.ask_each(&members, Some(&read.position), Request::Read(read.clone())).await?;
        if matches!(read.select, Select::Any) {
            cursor.is_quick = false;
            return Ok(readings.iter().any(|reading| reading.digests != readings[0].digests));
        }
        let target = if cursor.rows < FIRST_CHUNK_ROWS { SMALL_CHUNK_TIME } else { CHUNK_TIME };
        let factor = target.div_duration_f64(remote.last_duration()).clamp(0.5, 4.0);
        if object.kind == ObjectKind::Index {
            // The rows of this reading are those that the index does not find. Each member is
            // judged alone, because all may have the same damage.
            if let Some(at) = readings.iter().position(|reading| reading.rows > 0) {
                let why = "the index does not find a row; rebuild it with REINDEX".into();
                return Err(Failure { member: members[at].clone(), cause: Cause::Damaged, why });
            }
        } else {
            for (member, reading) in members.into_iter().zip(&readings).skip(1) {
                let verdict =
                    Pair { remote, member, read: &read }.judge(&readings[0], reading).await?;
                self.record(member, object, verdict);
            }
            self.report.send_modify(|report| report.rows += readings[0].rows);
        }
        let Some(next) = next else { return Ok(false) };
        cursor.from = next;
        cursor.rows = ((cursor.rows as f64 * factor).ceil() as u64).clamp(1, CHUNK_ROWS_MAX);
        Ok(true)
    }

    /// Waits before the next attempt, or records that the member gets no further one.
    async fn failed(&self, object: &DataObject, failure: Failure, attempts: &mut Attempts) {
        let Failure { member, cause, why } = failure;
        tracing::debug!(%member, %object, why, "a read of a comparison failed");
        attempts.failed += 1;
        attempts.damaged = if cause == Cause::Damaged { attempts.damaged + 1 } else { 0 };
        attempts.wasted += self.remote.last_duration();
        if cause == Cause::Unavailable {
            self.record(&member, &DataObject::all(), Verdict::Undecided(why));
        } else if attempts.damaged >= DAMAGED_ATTEMPTS {
            self.record(&member, object, Verdict::Different(why));
        } else if attempts.failed >= ATTEMPTS_MAX || attempts.wasted >= WASTED_MAX {
            let answers = self.remote.ask::<Value>(&member, None, Request::Databases).await.is_ok();
            let object = if answers { object.clone() } else { DataObject::all() };
            self.record(&member, &object, Verdict::Undecided(why));
        } else {
            return sleep(Duration::from_millis(rand::random_range(20..100)) * attempts.failed)
                .await;
        }
        *attempts = Attempts::default();
    }

    fn record(&self, member: &MemberId, object: &DataObject, verdict: Verdict) {
        let finding = |detail| CompareFinding {
            member: Some(member.clone()),
            object: object.clone(),
            detail,
        };
        let mut count = 0;
        self.report.send_modify(|report| {
            match verdict {
                Verdict::Equal => return,
                Verdict::Different(detail) => report.differences.push(finding(detail)),
                Verdict::Undecided(detail) => report.undecided.push(finding(detail)),
            }
            count = report.differences.len() + report.undecided.len();
        });
        if count == FINDINGS_MAX {
            self.give_up(format!("the comparison stopped after {FINDINGS_MAX} findings"));
        }
    }

    fn skip(&self, object: &DataObject, detail: String) {
        let finding = CompareFinding { member: None, object: object.clone(), detail };
        self.report.send_modify(|report| {
            report.not_compared_count += 1;
            report.not_compared.push(finding);
            report.not_compared.truncate(FINDINGS_MAX);
        });
    }
}
