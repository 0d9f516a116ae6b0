//! The execution of a replay: sends the recorded messages, with constants for the generated values.

use super::{
    clock::ClockCheck,
    comparison::Comparison,
    script::{Script, text_of, types_of},
};
use crate::{
    admission::{Reach, admit},
    exchange::{Exchange, ExchangeError},
    from_client::string,
    generated_keys::{Forced, Keeper, KeptTime, Succession, release},
    server_connection::ServerConnection,
    server_loss::LostServer,
    session::Session,
};
use sempre_model::replay::ReplayFailure;
use sempre_wire::pg::{
    BindNames, Message, Scanner, Side, TransactionStatus,
    track::{Hints, Prepared, Verb},
    write,
};

/// The name of a prepared statement with constants.
const FORCED: &[u8] = b"sempre_replay_forced";

/// Runs one exchange with the server, between two recorded messages.
macro_rules! exchange {
    ($link:expr, |$server:ident| $work:expr) => {{
        let link: &mut ServerConnection = $link.as_mut().ok_or(ReplayFailure::LostAgain)?;
        let kept = std::mem::take(&mut link.kept);
        let mut $server = Exchange::new(&mut link.stream, Side::Backend, kept);
        let result = $work.await;
        link.kept = $server.rest();
        if let Err(ExchangeError::Terminated(message)) = &result {
            link.termination.clone_from(message);
        }
        result.map_err(|_| ReplayFailure::LostAgain)?
    }};
}

impl Session<'_> {
    /// Fails if the texts must not run again.
    pub(super) async fn admit_texts(
        &mut self,
        texts: &[&[u8]],
        types: &[u32],
    ) -> Result<Reach, ReplayFailure> {
        exchange!(self.link, |server| admit(&mut server, texts, types))
    }

    /// Sends recorded messages, one at a time, until all that the client has seen has matched.
    /// Returns the others.
    pub(super) async fn run_script(
        &mut self,
        script: &Script<'_>,
        lost: &LostServer,
        is_read_only: bool,
        in_request: bool,
    ) -> Result<Vec<u8>, ReplayFailure> {
        self.tracker.rewind();
        self.transaction = Default::default();
        self.changes.clear();
        self.client.rewind(Scanner::new(Side::Frontend));
        self.replay.recording.clear();
        self.send_muted(&script.definitions).await?;
        let (mut at, mut keeper, mut forced) = (0, Keeper::default(), None);
        loop {
            if self.is_unwanted(in_request) {
                return Err(ReplayFailure::Excluded);
            }
            if self.replay.comparison.as_deref().is_some_and(Comparison::has_matched) {
                self.note_kept(&keeper);
                let rest = script.requests[at..].iter().map(|request| request.raw);
                return Ok(rest.chain([script.incomplete]).flatten().copied().collect());
            }
            let request = script.requests.get(at).ok_or(ReplayFailure::ResultDiffers)?;
            self.rule_out_commit(request, is_read_only)?;
            let mut replaced = None;
            if forced.is_none() {
                forced = self.force_keys(script, at, &mut keeper, lost).await?;
                if let Some(forced) = &forced {
                    replaced = Some(self.with_text(request, forced).await?);
                }
            }
            self.send_recorded(replaced.as_deref().unwrap_or(request.raw), forced.is_some())
                .await?;
            if let Some(forced) = forced.take_if(|_| matches!(request.tag, b'Q' | b'E')) {
                if request.tag == b'E' {
                    let mut close = Vec::new();
                    write::close_statement(&mut close, FORCED);
                    self.send_muted(&close).await?;
                }
                exchange!(self.link, |server| release(&mut server, &forced))?;
            }
            at += 1;
        }
    }

    /// Notes what the rest of the transaction must not do with the kept values.
    fn note_kept(&mut self, keeper: &Keeper) {
        let replayed = Script::read(&self.replay.recording, self.tracker.statements());
        let replayed = replayed.ok().and_then(|script| u32::try_from(script.texts.len()).ok());
        self.replay.has_kept_key = keeper.has_kept_key;
        self.replay.clock_check = keeper.time.map(|time| ClockCheck {
            texts: replayed.filter(|_| time == KeptTime::Clock).unwrap_or(u32::MAX),
        });
    }

    /// Fails for a message that may commit, or end the block, before the comparison is complete.
    fn rule_out_commit(
        &self,
        request: &Message<'_>,
        is_read_only: bool,
    ) -> Result<(), ReplayFailure> {
        let tracker = &self.tracker;
        let outside = !tracker.in_block();
        let text = match request.tag {
            b'S' if outside => return Err(ReplayFailure::ResultDiffers),
            _ if tracker.is_skipping() => return Ok(()),
            b'Q' => tracker.text(string(request.body)),
            b'E' => tracker.portal(string(request.body)),
            _ => return Ok(()),
        };
        let commits_alone = match request.tag {
            b'Q' => text.verb != Verb::Begin && !is_read_only,
            _ => text.hints.any(Hints::SELF_COMMITS),
        };
        if outside && commits_alone {
            return Err(ReplayFailure::Excluded);
        }
        match text.hints.any(Hints::COMMITS | Hints::ROLLS_BACK | Hints::TWO_PHASE) {
            true => Err(ReplayFailure::ResultDiffers),
            false => Ok(()),
        }
    }

    /// The statement that keeps the values that the client has seen, if the request at this position
    /// is the Query or Bind that made them.
    async fn force_keys(
        &mut self,
        script: &Script<'_>,
        at: usize,
        keeper: &mut Keeper,
        lost: &LostServer,
    ) -> Result<Option<Forced>, ReplayFailure> {
        let (tracker, request) = (&self.tracker, &script.requests[at]);
        let next = script.requests[at + 1..].iter().find(|next| !matches!(next.tag, b'D' | b'H'));
        let text = match (request.tag, BindNames::decode(request.body), next) {
            (b'Q', ..) => string(request.body),
            (b'B', Ok(names), Some(next))
                if next.tag == b'E' && string(next.body) == names.portal =>
            {
                let parse = tracker.statement(names.statement).and_then(Prepared::raw);
                parse.and_then(text_of).unwrap_or_default()
            }
            _ => return Ok(None),
        };
        let can_write = tracker.in_block()
            && !tracker.is_skipping()
            && tracker.status() != TransactionStatus::Failed;
        let completed =
            self.replay.comparison.as_ref().map_or(0, |so_far| so_far.digest.statements);
        let seen = script.returned(at, text, completed).filter(|_| can_write);
        let (Some(seen), Some(link)) = (seen, &self.link) else { return Ok(None) };
        let next = script.next_returned(at, completed);
        let (member, verifier) = (link.member.clone(), &*self.proxy.shared.verifier);
        let succession = Succession { verifier, member: &member, lost: lost.generation };
        let both = (&seen, next.as_ref());
        let forced = exchange!(self.link, |server| keeper.force(&mut server, both, &succession));
        let lacks_keys = forced.is_none() && seen.may_show_keys();
        self.replay.comparison.iter_mut().for_each(|so_far| so_far.lacks_keys |= lacks_keys);
        Ok(forced)
    }

    /// The message that runs a forced statement in the place of this Query or Bind.
    async fn with_text(
        &mut self,
        request: &Message<'_>,
        forced: &Forced,
    ) -> Result<Vec<u8>, ReplayFailure> {
        let (mut out, text) = (Vec::new(), forced.text.as_bytes());
        let Some(names) = BindNames::decode(request.body).ok().filter(|_| request.tag == b'B')
        else {
            write::query(&mut out, text);
            return Ok(out);
        };
        let parse = self.tracker.statement(names.statement).and_then(Prepared::raw);
        write::parse(&mut out, FORCED, text, &parse.and_then(types_of).unwrap_or_default());
        self.send_muted(&std::mem::take(&mut out)).await?;
        if self.tracker.is_skipping() {
            return Err(ReplayFailure::GeneratedKey);
        }
        write::bind_renamed(&mut out, names.portal, FORCED, &request.body[names.size..]);
        Ok(out)
    }

    /// Sends messages that the client has not sent, and drops their responses.
    async fn send_muted(&mut self, messages: &[u8]) -> Result<(), ReplayFailure> {
        self.replay.comparison.iter_mut().for_each(|comparison| comparison.is_muted = true);
        self.send_recorded(messages, false).await
    }

    /// Sends messages, and compares their responses.
    async fn send_recorded(
        &mut self,
        messages: &[u8],
        is_forcing: bool,
    ) -> Result<(), ReplayFailure> {
        self.replay.comparison.iter_mut().for_each(|comparison| comparison.is_forcing = is_forcing);
        let is_connected = self.forward_recorded(messages).await;
        if let Some(comparison) = &mut self.replay.comparison {
            comparison.is_muted = false;
            if comparison.differs && comparison.lacks_keys {
                return Err(ReplayFailure::GeneratedKey);
            }
            if comparison.differs {
                return Err(ReplayFailure::ResultDiffers);
            }
        }
        if is_connected { Ok(()) } else { Err(ReplayFailure::LostAgain) }
    }
}
