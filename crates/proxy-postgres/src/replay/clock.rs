//! Lets a transaction with a kept time commit only if it has not read the clock anew (ADR 93).
//!
//! The start time of a transaction cannot be set. A replay keeps the times that the client has seen
//! as constants, so any other reading would give the transaction a second `now()`.

use super::{History, script::Script};
use crate::{
    admission::{Findings, catalog::Position, follow},
    attach::with_link,
    exchange::{Exchange, ExchangeError},
    forward::{Event, Loss},
    from_client::{Step, Stop},
    generated_keys::Column,
    session::{Session, SessionEnd},
};
use sempre_model::replay::ReplayFailure;
use sempre_wire::pg::{
    Side, TransactionStatus,
    frontend::bind_parameters,
    state::{Footprint, KeySource, Language, Origin, References, names_clock},
    track::Originator,
};

/// The check that a replayed transaction needs before its commit.
#[derive(Clone, Copy)]
pub(super) struct ClockCheck {
    /// The number of texts that it concerns, from the start of the transaction.
    pub texts: u32,
}

impl Session<'_> {
    /// The step that must precede a message that may commit. `is_batch`: it has other statements.
    pub(crate) fn before_timed_commit(&self, is_batch: bool) -> Option<Step> {
        self.replay.clock_check.filter(|_| !self.replay.is_running())?;
        let last = self.tracker.pending().last();
        let will_be_idle =
            last.is_some_and(|it| it.originator == Originator::Proxy || it.ends_cycle());
        Some(Step::Stop(if will_be_idle {
            Stop::Wait
        } else {
            Stop::Event(Event::CheckClock { is_batch })
        }))
    }

    /// Checks the transaction, and rolls it back unless it has only one time.
    pub(crate) async fn check_clock(&mut self, is_batch: bool) -> Result<(), SessionEnd> {
        let Some(check) = self.replay.clock_check.take() else { return Ok(()) };
        // No query can be inserted into a pipeline.
        let is_alone =
            !is_batch && self.tracker.pending().len() == 0 && self.client.is_between_requests();
        if is_alone && self.has_one_time(check).await {
            return Ok(());
        }
        self.replay.history = History::Undisturbed;
        self.proxy.shared.counters.count_replay(Err(ReplayFailure::GeneratedKey));
        self.lost(Loss::Unsuited).await
    }

    async fn has_one_time(&mut self, check: ClockCheck) -> bool {
        let recording = &self.replay.recording;
        if self.tracker.status() == TransactionStatus::Failed && !recording.has_savepoint {
            // The COMMIT will roll back.
            return true;
        }
        let Ok(script) = Script::read(recording, self.tracker.statements()) else { return false };
        let texts = &script.texts[..script.texts.len().min(check.texts as usize)];
        let binds_clock = (script.requests.iter().filter(|request| request.tag == b'B'))
            .flat_map(|bind| bind_parameters(bind.body))
            .flatten()
            .flatten()
            .any(names_clock);
        let Some(link) = &mut self.link else { return false };
        if Footprint::of(texts).reads_clock || binds_clock {
            return false;
        }
        let cut = link.ticket.cut.clone();
        let kept = std::mem::take(&mut link.kept);
        let mut server = Exchange::new(&mut link.stream, Side::Backend, kept);
        let reads = with_link(&cut, async { objects_read_clock(&mut server, texts).await.ok() });
        let reads = reads.await;
        link.kept = server.rest();
        reads == Some(false)
    }
}

/// Whether the texts may read the clock through a default, a trigger or another object.
async fn objects_read_clock(
    server: &mut Exchange<'_>,
    texts: &[&[u8]],
) -> Result<bool, ExchangeError> {
    let mut all = References::default();
    let mut each = Vec::new();
    for text in texts.iter().filter(|text| !crate::generated_keys::reads_last_value(text)) {
        let mut own = References::default();
        if own.read(text, Language::Sql).and(all.read(text, Language::Sql)).is_err() {
            return Ok(true);
        }
        each.push((*text, own));
    }
    let Some(Ok(found)) = follow(server, Position::InBlock, &all).await? else { return Ok(true) };
    let Findings { reach, bodies, reads_clock, clock_defaults } = found;
    // A view or a rule inserts into a table that no text names.
    if reads_clock || reach.reads_tables {
        return Ok(true);
    }
    for (table, column) in clock_defaults {
        let insert = ('i', table);
        if bodies.names.contains(&insert) {
            return Ok(true);
        }
        for (text, own) in &each {
            if own.names.contains(&insert) && !gives_value(server, text, &column).await? {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Whether a text is one INSERT that has a value for this column in every row.
async fn gives_value(
    server: &mut Exchange<'_>,
    text: &[u8],
    column: &str,
) -> Result<bool, ExchangeError> {
    let source = str::from_utf8(text).ok().and_then(|text| KeySource::of(text, None));
    let Some(KeySource::Write(write)) = source else { return Ok(false) };
    let columns = match write.lists_columns() {
        true => vec![column.to_owned()],
        false => Column::all(server, &write.table).await?.into_iter().map(|it| it.name).collect(),
    };
    let names: Vec<_> = columns.iter().map(String::as_str).collect();
    let at = names.iter().position(|name| *name == column);
    Ok(at.is_some_and(|at| write.origin(&names, at) == Origin::Given))
}
