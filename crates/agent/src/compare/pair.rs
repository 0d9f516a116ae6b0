//! Decides whether a mismatch between the primary and one member is a difference.
//!
//! The two read at different positions, so concurrent writes cause mismatches. The search narrows
//! them from the chunk to buckets to items, and then samples the items on both members.

use super::{
    protocol::Request,
    remote::{Failure, Remote},
};
use sempre_decide::compare::{Samples, Suspects};
use sempre_engine::compare::{ObjectKind, Read, Reading, Select};
use sempre_model::MemberId;
use std::{collections::BTreeSet, time::Duration};
use tokio::time::sleep;

const ROWS_PER_BUCKET: u64 = 128;
const BUCKETS_MAX: u64 = 8_192;
/// The number of rows whose digests are fetched together.
const ROWS_PER_READ: u64 = 10_000;
/// The number of items that are sampled together.
const SUSPECTS_MAX: usize = 200;
/// The rounds after which changing items are undecided.
const ROUNDS_MAX: u64 = 60;
/// Each round samples for this much longer than the previous one, ms.
const SAMPLE_STEP_MS: u64 = 4;
/// The number of pins that may fail. Each can delay the standby's replay.
const PINS_MAX: usize = 3;

pub enum Verdict {
    Equal,
    Different(String),
    Undecided(String),
}

/// One chunk or definition on the primary and on another member.
pub struct Pair<'a> {
    pub remote: &'a Remote<'a>,
    pub member: &'a MemberId,
    pub read: &'a Read,
}

impl Pair<'_> {
    /// Judges the first readings of the two members.
    pub async fn judge(&self, primary: &Reading, member: &Reading) -> Result<Verdict, Failure> {
        if primary.digests == member.digests {
            return Ok(Verdict::Equal);
        }
        if primary.is_exact && member.is_exact {
            return Ok(Verdict::Different(match (primary.rows, member.rows) {
                (expected, rows) if expected == rows => "a row is different".into(),
                (expected, rows) => format!("a range has {rows} rows instead of {expected}"),
            }));
        }
        let rows = primary.rows.max(member.rows);
        let count = (rows / ROWS_PER_BUCKET).min(BUCKETS_MAX);
        if count < 2 {
            return self.judge_items(Select::InBuckets(1, vec![0])).await;
        }
        let per_read = (ROWS_PER_READ * count / rows).max(1) as usize;
        let mut open = None;
        while let Some(batch) = self.next(&Select::Buckets(count), &mut open, per_read).await? {
            let buckets = batch.iter().filter_map(|name| name.parse().ok()).collect();
            match self.judge_items(Select::InBuckets(count, buckets)).await? {
                Verdict::Equal => {}
                verdict => return Ok(verdict),
            }
        }
        Ok(Verdict::Equal)
    }

    async fn judge_items(&self, select: Select) -> Result<Verdict, Failure> {
        let mut open = None;
        while let Some(items) = self.next(&select, &mut open, SUSPECTS_MAX).await? {
            match self.sample(Suspects::new(items)).await? {
                Verdict::Equal => {}
                verdict => return Ok(verdict),
            }
        }
        Ok(Verdict::Equal)
    }

    /// Reads both members, and takes up to `limit` of the names that have mismatched in every read.
    async fn next(
        &self,
        select: &Select,
        open: &mut Option<BTreeSet<String>>,
        limit: usize,
    ) -> Result<Option<Vec<String>>, Failure> {
        if open.as_ref().is_some_and(BTreeSet::is_empty) {
            return Ok(None);
        }
        self.remote.throttle().await;
        let position = self.remote.position(false).await?;
        let request = Request::Read(self.at(&position, select.clone()));
        let both: Vec<Reading> =
            self.remote.ask_each(&self.both(), Some(&position), request).await?;
        let (primary, member) = (&both[0].digests, &both[1].digests);
        let open =
            open.get_or_insert_with(|| primary.keys().chain(member.keys()).cloned().collect());
        open.retain(|name| primary.get(name) != member.get(name));
        let batch: Vec<_> = std::iter::from_fn(|| open.pop_first()).take(limit).collect();
        Ok(Some(batch).filter(|batch| !batch.is_empty()))
    }

    async fn sample(&self, mut suspects: Suspects) -> Result<Verdict, Failure> {
        let mut pins = 0;
        for round in 0..ROUNDS_MAX {
            self.remote.throttle().await;
            let position = self.remote.position(true).await?;
            let read = self.at(&position, Select::Items(suspects.open()));
            let request = Request::Sample(read, round * SAMPLE_STEP_MS);
            let both: Vec<Samples> =
                self.remote.ask_each(&self.both(), Some(&position), request).await?;
            suspects.observe(&both[0], &both[1]);
            if suspects.open().is_empty() {
                return Ok(Verdict::Equal);
            }
            let mut stable = suspects.stable();
            // A row that only the member has needs the fewest locks.
            stable.sort_by_key(|(_, [primary, _])| primary.is_some());
            if let Some((item, values)) = stable.get(pins * stable.len() / PINS_MAX) {
                if self.confirm(item, *values).await? {
                    return Ok(Verdict::Different(self.describe(item, *values)));
                }
                pins += 1;
                if pins == PINS_MAX {
                    let what = self.describe(item, *values);
                    let why = format!("{what} in every read, but writes prevented the proof");
                    return Ok(Verdict::Undecided(why));
                }
            }
            // A random pause keeps the rounds out of step with a periodic writer.
            sleep(Duration::from_millis(rand::random_range(0..=40 * round.min(6)))).await;
        }
        Ok(Verdict::Undecided("it kept changing, and never had the same value on both".into()))
    }

    /// Whether the item has these values at one position: the member's copy stays pinned from before
    /// the primary's read until the member has applied everything that this read could see.
    async fn confirm(&self, item: &str, values: [Option<u64>; 2]) -> Result<bool, Failure> {
        let Self { remote, member, .. } = self;
        let before = remote.position(true).await?;
        let read = self.at(&before, Select::Items(vec![item.to_owned()]));
        // An insert cannot make the member agree with a primary that lacks the row.
        let pin = Request::Pin { read: read.clone(), gaps: values[0].is_some() };
        let pinned: Reading = remote.ask(member, Some(&before), pin).await?;
        let read = Read { position: remote.position(true).await?, ..read };
        let primary: Reading = remote.ask(&remote.primary, None, Request::Read(read)).await?;
        let after = remote.position(true).await?;
        let held = remote.ask::<()>(member, Some(&after), Request::Unpin).await.is_ok();
        Ok(held && [primary, pinned].map(|reading| reading.digests.get(item).copied()) == values)
    }

    fn describe(&self, item: &str, values: [Option<u64>; 2]) -> String {
        let kind = self.read.object.kind;
        let subject = if kind == ObjectKind::Rows { "a row" } else { item };
        match values {
            [_, None] => format!("{subject} exists only on {}", self.remote.primary),
            [None, _] => format!("{subject} exists only on {}", self.member),
            _ => format!("{subject} is different"),
        }
    }

    fn both(&self) -> [&MemberId; 2] {
        [&self.remote.primary, self.member]
    }

    fn at(&self, position: &str, select: Select) -> Read {
        Read { select, position: position.to_owned(), ..self.read.clone() }
    }
}
