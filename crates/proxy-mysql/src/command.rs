//! Command execution: reads and classifies a client command and runs it, on the next server if the
//! current one is lost.

use crate::{
    channel::Channel,
    digest::Digest,
    errors::{lost_state, rolled_back, unknown_statement, unsupported_command},
    exchange::ExchangeError,
    recording::Recording,
    session::{Delivered, Session, SessionEnd},
};
use sempre_model::replay::ReplayFailure;
use sempre_route::replay::Ending;
use sempre_wire::my::{
    Analysis, Failure, Head, ResponseKind, Upload, code, command,
    outcome::{InFlightOutcome, outcome},
    packet::{self, HEAD},
    status,
    text::StatementClass,
};
use std::{io, sync::Arc};
use tokio::time::Instant;

/// Bytes of a command that are buffered and classified. The rest of a longer command is streamed.
const KEPT_MAX: usize = 256 * 1024;

/// A client command.
pub(crate) struct Command {
    /// The first packet, or its beginning.
    pub bytes: Vec<u8>,
    /// `bytes` holds the whole command, so it can be replayed.
    pub whole: bool,
    pub kind: u8,
    /// The part that the client has yet to send.
    pub upload: Upload,
    pub expects: ResponseKind,
    /// The analysis of the SQL text, or of the prepared statement that the command runs.
    pub analysis: Arc<Analysis>,
    /// The client's ID of the prepared statement that the command uses.
    pub statement: Option<u32>,
    /// The response so far.
    pub digest: Digest,
    /// The part of the response that the client has received from a lost server, until the next
    /// server has repeated it.
    pub seen: Option<Box<Digest>>,
    /// The current server may have received it.
    pub is_sent: bool,
}

impl Command {
    /// The buffered bytes after the command code.
    pub fn body(&self) -> &[u8] {
        &self.bytes[HEAD + 1..]
    }

    /// Whether the command runs a statement, or continues one.
    pub fn runs(&self) -> bool {
        matches!(self.expects, ResponseKind::Results | ResponseKind::Rows)
    }

    /// What the command may commit.
    pub fn class(&self) -> StatementClass {
        if self.runs() { self.analysis.sort } else { StatementClass::Reads }
    }

    /// Reads a command, up to the buffer limit.
    async fn read(client: &mut Channel) -> io::Result<Self> {
        client.fill_to(HEAD + 1).await?;
        let head = Head::read(client.input()).filter(|head| head.length > 0);
        let head = head.ok_or_else(|| io::Error::other("the command is empty"))?;
        client.fill_to(head.size().min(KEPT_MAX)).await?;
        let bytes = client.input()[..head.size().min(KEPT_MAX)].to_vec();
        client.take(bytes.len());
        let mut upload = Upload::command(head);
        upload.take(&bytes);
        let (kind, whole) = (bytes[HEAD], upload.is_over());
        let expects = ResponseKind::of(kind).unwrap_or(ResponseKind::Done);
        let (analysis, digest) = (Arc::default(), Digest::new());
        Ok(Self {
            bytes,
            whole,
            kind,
            upload,
            expects,
            analysis,
            statement: None,
            digest,
            seen: None,
            is_sent: false,
        })
    }

    /// Converts COM_PROCESS_KILL to a KILL statement, which accepts more options.
    fn kill_by_statement(&mut self) {
        let number = self.body().first_chunk().map_or(0, |number| u32::from_le_bytes(*number));
        let text = format!("KILL {number}");
        (self.kind, self.expects) = (command::QUERY, ResponseKind::Results);
        self.bytes.clear();
        packet::write(&mut self.bytes, &mut 0, &[&[command::QUERY], text.as_bytes()].concat());
    }
}

impl Session<'_> {
    /// Serves one command.
    pub async fn command(&mut self) -> Result<(), SessionEnd> {
        let mut command = Command::read(&mut self.client).await.map_err(|_| SessionEnd::Silent)?;
        self.client.sequence = command.upload.sequence();
        (self.delivered, self.in_doubt) = (Delivered::Nothing, false);
        match command.kind {
            command::QUIT => return Err(SessionEnd::Silent),
            command::CHANGE_USER => Box::pin(self.change_user(command.body())).await?,
            command::RESET_CONNECTION => Box::pin(self.reset()).await?,
            kind if ResponseKind::of(kind).is_none() => {
                self.fail(&mut command, &unsupported_command()).await?;
            }
            _ => match self.classify(&mut command) {
                Ok(()) if self.can_defer(&command) => self.defer(),
                Ok(()) => self.run(&mut command).await?,
                Err(failure) => self.fail(&mut command, &failure).await?,
            },
        }
        self.client.flush().await.map_err(|_| SessionEnd::Silent)?;
        self.delivered = Delivered::All;
        Ok(())
    }

    /// Responds with an error, after reading the rest of the command.
    pub async fn fail(
        &mut self,
        command: &mut Command,
        failure: &Failure,
    ) -> Result<(), SessionEnd> {
        if self.delivered == Delivered::Torn {
            return Err(SessionEnd::Silent);
        }
        if !command.upload.is_over() {
            self.discard_rest(command).await?;
            self.client.sequence = command.upload.sequence();
        }
        if let Some(statement) = command.statement.and_then(|id| self.statements.get_mut(id)) {
            statement.lost(command.kind);
        }
        if command.kind == command::PREPARE {
            self.statements.failed();
        }
        if command.expects != ResponseKind::Nothing {
            self.client.put_packet(&failure.encode());
        }
        Ok(())
    }

    /// Reads and discards the rest of the command.
    async fn discard_rest(&mut self, command: &mut Command) -> Result<(), SessionEnd> {
        loop {
            let taken = command.upload.take(self.client.input());
            self.client.take(taken);
            if command.upload.is_over() {
                return Ok(());
            }
            self.client.fill().await.map_err(|_| SessionEnd::Silent)?;
        }
    }

    /// Classifies the command.
    fn classify(&mut self, command: &mut Command) -> Result<(), Failure> {
        if command.kind == command::PROCESS_KILL && command.whole {
            command.kill_by_statement();
        }
        if matches!(command.kind, command::QUERY | command::PREPARE) {
            let backslashes = self.status & status::NO_BACKSLASHES == 0;
            command.analysis = Arc::new(match command.whole {
                true => Analysis::of(command.body(), backslashes),
                false => Analysis::of_beginning(command.body(), backslashes),
            });
        }
        if ResponseKind::names_statement(command.kind) {
            let id = command.body().first_chunk().map_or(0, |id| u32::from_le_bytes(*id));
            let id = self.statements.number(id);
            let statement = self.statements.get(id).ok_or_else(|| unknown_statement(id))?;
            command.analysis = statement.analysis.clone();
            command.statement = Some(id);
        }
        if command.kind == command::QUERY {
            self.registration.note_kills(command.body(), &command.analysis.kills);
        }
        if command.kind == command::INIT_DB {
            Arc::make_mut(&mut command.analysis).effects.sets = true;
        }
        self.state.prepared.expand(&mut command.analysis);
        Ok(())
    }

    /// Runs the command on the current server, or on the next one.
    async fn run(&mut self, command: &mut Command) -> Result<(), SessionEnd> {
        if command.kind == command::CLOSE {
            self.close(command);
            return Ok(());
        }
        let (runs, sort) = (command.runs(), command.class());
        // A transaction that has only savepoints does not keep its session on a server.
        if self.link.is_none() && self.recording.is_open {
            self.transaction_lost = !Box::pin(self.recover_transaction()).await?;
        }
        let silent = command.expects == ResponseKind::Nothing;
        if self.transaction_lost
            && !silent
            && let Some(what) = self.state.migration_blocker()
        {
            // A retry cannot succeed, and a prepared XA transaction is not rolled back.
            self.discard_rest(command).await?;
            return Err(SessionEnd::Failed(lost_state(&what)));
        }
        if silent && self.transaction_lost {
            // The command belongs to the lost transaction. The client gets the error with its next
            // statement.
            return self.fail(command, &rolled_back()).await;
        }
        if runs
            && std::mem::take(&mut self.transaction_lost)
            && command.analysis.sort != StatementClass::RollsBack
        {
            return self.fail(command, &rolled_back()).await;
        }
        // A command without a response does not start the transaction.
        let begins = !silent && std::mem::take(&mut self.deferred);
        // A command that runs no statement leaves the report of an earlier loss to the next one.
        let was_lost = self.transaction_lost;
        // Set when the command is replayed after a lost server.
        let mut again = false;
        // When a server outside its group first refused the command.
        let mut refused = None;
        // Set when a statement is sent again, after a loss or a refusal.
        let mut repeats = false;
        loop {
            self.attach().await?;
            // The exchange does not begin if the server is already lost. The marker of an earlier
            // commit must not answer for this command then.
            (self.autocommit, self.trace, command.is_sent) = (None, None, false);
            if !self.recording.is_open {
                self.recording = Recording::new(begins, self.state.beginning());
            }
            let mut before_it = self.status;
            if begins {
                // No transaction is open yet, and the command does not autocommit.
                before_it &= !status::AUTOCOMMIT;
            }
            if sort == StatementClass::Commits && self.wrote && self.state.has_unread_change() {
                // The status after a failed CALL is not known yet.
                before_it |= status::IN_TRANSACTION;
            }
            if runs && !self.wrote && command.analysis.sort == StatementClass::Commits {
                // There is nothing to commit.
                before_it &= !status::IN_TRANSACTION;
            }
            let Some(link) = &self.link else { continue };
            let cut = link.ticket.cut.clone();
            self.in_doubt = outcome(sort, before_it, false) == InFlightOutcome::Unknown;
            let is_repeated = std::mem::replace(&mut repeats, runs);
            let reason = match cut.during(self.exchange(command, begins, is_repeated)).await {
                // A server may reject a long command before it has received all of it.
                Some(Ok(())) => return self.discard_rest(command).await,
                Some(Err(ExchangeError::End(over))) => return Err(over),
                Some(Err(ExchangeError::Failed(failure))) => {
                    // The BEGIN stays deferred, unless the error tells the client that its
                    // transaction was rolled back.
                    self.deferred |= begins && failure.code != code::DEADLOCK;
                    return self.fail(command, &failure).await;
                }
                Some(Err(ExchangeError::Lost)) => None,
                Some(Err(ExchangeError::BeginRejected)) => {
                    // Without the BEGIN, the command may have been committed.
                    before_it |= status::AUTOCOMMIT;
                    (self.autocommit, self.recording.begins) = (None, false);
                    None
                }
                Some(Err(ExchangeError::NotReplayed(why))) => {
                    Box::pin(self.disconnect()).await;
                    return Box::pin(self.give_up(command, why, false)).await.map(drop);
                }
                Some(Err(ExchangeError::Refused { out_of_group, rollback })) => {
                    // A refused command had no effect.
                    self.in_doubt = false;
                    if let Some(link) = self.link.as_ref().filter(|_| out_of_group) {
                        self.proxy.shared.sessions.failed(&link.candidate.target.member);
                    }
                    // A primary that refuses writes commits nothing with the released locks.
                    self.claim(rollback.is_none().then_some(Ending::Cut { is_in_request: false }));
                    self.leave().await;
                    self.discard_autocommit(command);
                    // For a ROLLBACK, the loss of the transaction is the requested result.
                    if sort == StatementClass::RollsBack {
                        self.recording = Recording::default();
                    }
                    // DDL or a routine may have committed the transaction before it was refused.
                    let may_have_committed = self.recording.is_open
                        && matches!(sort, StatementClass::Begins | StatementClass::Other);
                    let is_excluded = self.delivered != Delivered::Nothing
                        || !command.whole
                        || may_have_committed;
                    let why = is_excluded.then_some(ReplayFailure::Excluded);
                    let failure = rollback.unwrap_or_else(rolled_back);
                    if let Some(why) = self.recording.refusal.or(why) {
                        self.forget_transaction(why);
                        return self.fail(command, &failure).await;
                    }
                    if self.recording.is_open && !Box::pin(self.recover_transaction()).await? {
                        return self.fail(command, &failure).await;
                    }
                    command.digest = Digest::new();
                    if out_of_group && self.link.is_none() {
                        self.pause(*refused.get_or_insert_with(Instant::now)).await?;
                    }
                    continue;
                }
                None => cut.reason(),
            };
            self.lost(reason).await?;
            if matches!(self.delivered, Delivered::Part | Delivered::Torn) {
                self.state.interrupted(&command.analysis);
            }
            match self.delivered {
                // The server was lost just after the response.
                Delivered::All => return Ok(()),
                // A command without a response cannot report the lost transaction.
                _ => self.transaction_lost &= silent || was_lost,
            }
            let outcome = outcome(sort, before_it, self.delivered != Delivered::Nothing);
            if !Box::pin(self.recover(command, outcome, again)).await? {
                return Ok(());
            }
            (again, refused) = (true, None);
        }
    }

    /// Closes a prepared statement.
    fn close(&mut self, command: &mut Command) {
        let Some(id) = command.statement else { return };
        let on = self.link.as_ref().map(|_| self.attachment);
        let there = self.statements.remove(id, on);
        if let (Some(there), Some(link)) = (there, &mut self.link) {
            command.bytes[HEAD + 1..HEAD + 5].copy_from_slice(&there.to_le_bytes());
            // The close is sent with the next command.
            link.server.channel.put(&command.bytes);
        }
    }
}
