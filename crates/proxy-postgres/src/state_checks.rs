//! State checks, which read the state of a session from its server.
//!
//! The query takes longer than most statements, so it does not follow each one. The state is read:
//!
//! - before ReadyForQuery, if the text of a statement or the source of a function that it calls may
//!   have changed the state;
//! - before a planned change of server, if the session has run a statement since the last check;
//! - when the client has been idle for one or two seconds, because a lost server cannot be queried.
//!
//! The statements with which pools test their connections do not count ([`is_ping`]).
//!
//! [`crate::unread_code`] decides about a session whose server fails before such a read.

use crate::{
    from_client::string,
    internal_query::{self, CodeCheck},
    session::Session,
    unread_code::UnreadCode,
};
use sempre_wire::pg::{
    BindNames, ErrorResponse, Fields, Parse,
    frontend::bind_parameters,
    sqlstate,
    state::{Effects, RoutineRows, Routines, Snapshot},
    track::{Hints, Text, Verb},
    write,
};

/// The maximum length of query text that is analyzed, in bytes.
const TEXT_MAX: usize = 1 << 20;
/// The maximum length of a ping that consists of a comment, in bytes.
const PING_MAX: usize = 64;

/// A state query in flight.
struct StateQuery {
    snapshot: Box<Snapshot>,
    routines: RoutineRows,
    check: CodeCheck,
    /// The version of the routines whose settings are queried.
    version: String,
    /// The server's error.
    failed: Option<String>,
    /// The client is waiting for ReadyForQuery, because its last request may have changed the
    /// state. Otherwise the query runs in the background, and new client messages wait.
    awaited: bool,
    /// The kinds of state that may have changed.
    touched: Hints,
}

/// The changes of session state that have not been read from the server yet.
#[derive(Default)]
pub(crate) struct StateChanges {
    /// The kinds of state that completed statements may have changed since the last state query.
    touched: Hints,
    /// A function that was called since the last ReadyForQuery may change the session.
    lasting: bool,
    /// The database's functions must be checked for changes.
    check: bool,
    /// The client has sent more than pings since the last state query.
    has_run_code: bool,
    /// The parts of a long query that have arrived so far.
    long_text: Option<Vec<u8>>,
    query: Option<Box<StateQuery>>,
    pub code: UnreadCode,
}

impl StateChanges {
    /// `routines` is the stored code as the session's pool knows it.
    pub fn at_login(routines: &Routines) -> Self {
        Self { code: UnreadCode::at_login(routines), ..Self::default() }
    }

    /// The kinds of state that may have changed.
    pub fn hints(&self) -> Hints {
        self.touched
    }

    /// Whether the saved state may be outdated.
    pub fn any(&self) -> bool {
        self.touched.any(Hints::STATE)
    }

    pub fn add(&mut self, hints: Hints) {
        self.touched |= hints;
    }

    /// Forgets the changes, because they were rolled back or lost with their server.
    pub fn clear(&mut self) {
        self.touched = Hints::NONE;
    }

    /// Takes the changes of a connection that is being parked.
    pub fn take(&mut self) -> Hints {
        std::mem::take(&mut self.touched)
    }

    /// Restores the changes of a parked connection.
    pub fn restore(&mut self, hints: Hints) {
        self.touched = hints;
    }

    /// Notes ReadyForQuery of a request whose statements had these hints.
    pub fn request_ended(&mut self, hints: Hints) {
        self.touched |= hints;
        if std::mem::take(&mut self.lasting) {
            self.touched |= Hints::ANYTHING;
        }
    }

    /// Forgets the function calls of in-flight statements, after their server was lost.
    pub fn cancel_warm_up_requests(&mut self) {
        (self.lasting, self.check, self.long_text) = (false, false, None);
        self.code.server_lost();
    }

    pub fn has_run_code(&self) -> bool {
        self.has_run_code
    }

    pub fn is_routine_check_due(&self) -> bool {
        self.check
    }

    /// Starts to collect a query that arrives in parts.
    pub fn long_query_begins(&mut self, head: &[u8]) {
        self.long_text = Some(head.to_vec());
    }

    pub fn is_querying(&self) -> bool {
        self.query.is_some()
    }

    /// Whether a state query is in flight that the client is not waiting for.
    pub fn is_querying_in_background(&self) -> bool {
        self.query.as_ref().is_some_and(|query| !query.awaited)
    }

    /// Stores a result row of the state query.
    pub fn take_row(&mut self, row: [&[u8]; 3]) {
        if let Some(query) = &mut self.query
            && !query.routines.take(row)
        {
            query.snapshot.take(row);
        }
    }

    pub fn query_failed(&mut self, error: String) {
        if let Some(query) = &mut self.query {
            query.failed = Some(error);
        }
    }
}

/// Whether a query is empty or `SELECT 1`. Neither can run code that changes the session.
fn is_ping(text: &[u8]) -> bool {
    let text = text.trim_ascii();
    text.strip_suffix(b";").unwrap_or(text).eq_ignore_ascii_case(b"select 1")
        || text.len() <= PING_MAX && Text::of(text, true) == Text::default()
}

impl Session<'_> {
    /// Notes whether a client message may run code on the server.
    pub(crate) fn note_code(&mut self, tag: u8, body: &[u8], whole: bool) {
        if self.changes.has_run_code {
            return;
        }
        self.changes.has_run_code = match tag {
            b'Q' => !whole || !is_ping(string(body)),
            b'B' => !self.bound_text(body).is_some_and(is_ping),
            _ => tag == b'F',
        };
    }

    /// The text of the statement that a Bind message names.
    fn bound_text(&self, bind: &[u8]) -> Option<&[u8]> {
        let statement = self.tracker.statement(BindNames::decode(bind).ok()?.statement)?;
        Some(Parse::decode(statement.raw()?.get(5..)?).ok()?.text)
    }

    /// Analyzes a statement that is sent to the server, if it may change the session state.
    pub(crate) fn read_statement(&mut self, tag: u8, body: &[u8]) {
        let Some(text) = self.text_of(tag, body) else { return };
        if self.note_statement() {
            if text.verb == Verb::Execute {
                self.note_execute();
            }
            if self.changes.code.needs_text() {
                let mut code = std::mem::take(&mut self.changes.code);
                let sql = if tag == b'Q' { Some(string(body)) } else { self.bound_text(body) };
                code.add_text(sql.unwrap_or_default());
                self.changes.check |= code.is_filling();
                self.changes.code = code;
            }
        }
        if text.hints.any(Hints::SELF_COMMITS) {
            let sql = if tag == b'Q' { Some(string(body)) } else { self.bound_text(body) };
            crate::rules::definition_sent(sql.unwrap_or_default());
        }
        let calls = text.hints.any(Hints::CALLS) && text.verb != Verb::Other;
        if !calls && !text.hints.any(Hints::SETTINGS | Hints::ANYTHING) {
            return;
        }
        if tag == b'Q' {
            self.read_text(string(body), &[], calls);
        } else if let Some(text) = self.bound_text(body) {
            let parameters: Vec<_> = bind_parameters(body).into_iter().flatten().collect();
            let text = text.to_vec();
            self.read_text(&text, &parameters, calls);
        }
    }

    /// Collects another part of a long query. The tracker has already seen the part.
    pub(crate) fn read_part(&mut self, bytes: &[u8], last: bool) {
        let Some(text) = &mut self.changes.long_text else { return };
        text.extend_from_slice(&bytes[..bytes.len().min(TEXT_MAX.saturating_sub(text.len()))]);
        let Some(text) = self.changes.long_text.take_if(|_| last) else { return };
        self.read_statement(b'Q', &text);
        let sets = |text: Text| text.hints.any(Hints::SETTINGS | Hints::ANYTHING);
        if text.len() >= TEXT_MAX && self.text_of(b'Q', &text).is_some_and(sets) {
            self.state.effects.unreadable.insert("settings made by a query of more than 1 MB");
        }
    }

    /// Analyzes the text of a statement. `calls`: it is a query or a write that calls functions.
    pub(crate) fn read_text(&mut self, text: &[u8], parameters: &[Option<&[u8]>], calls: bool) {
        let stays = self.changes.has_run_code && self.can_check_state();
        let effects = &mut self.state.effects;
        let before = std::mem::take(&mut effects.called);
        effects.lasting = false;
        effects.read(text, parameters);
        let (routines, check) = self.pool.pool.routines_to_check();
        self.changes.lasting |= routines.any_lasting(&effects.called) || calls && effects.lasting;
        self.changes.check |= check;
        if stays {
            self.changes.code.add_calls(&routines, &effects.called);
        }
        let exports = effects.called.contains("pg_export_snapshot");
        effects.add_called(before);
        if exports {
            self.snapshot_exported();
        }
    }

    /// The text that a Query or Bind runs. The tracker has seen the message.
    fn text_of(&self, tag: u8, body: &[u8]) -> Option<Text> {
        match tag {
            b'Q' => self.tracker.pending().last().map(|pending| pending.text),
            b'B' => {
                Some(self.tracker.statements().text_of(BindNames::decode(body).ok()?.statement))
            }
            _ => None,
        }
    }

    /// Whether the session has run statements since its state was read.
    pub(crate) fn has_unchecked_state(&self) -> bool {
        self.link.as_ref().is_some_and(|link| link.info.checks.has_run()) && self.can_check_state()
    }

    /// Whether the current server connection holds the session's state.
    pub(crate) fn can_check_state(&self) -> bool {
        !self.split.on_standby() && !self.tracker.is_desynchronized() && !self.lends()
    }

    /// Reads the state, if that is due and nothing is in flight.
    pub(crate) fn check_state_if_due(&mut self) {
        let Some(link) = &self.link else { return };
        let leaves = || link.ticket.cut.is_draining() || self.is_asked_to_leave();
        let due = link.info.checks.are_due() || link.info.checks.has_run() && leaves();
        if due && self.can_check_state() && self.is_idle() && !self.client.has_output() {
            self.query_state(false);
        }
    }

    /// Sends the state query. For `awaited`, see [`StateQuery`].
    pub(crate) fn query_state(&mut self, awaited: bool) {
        if self.link.is_none() {
            return;
        }
        // A plain SET does not wait for the functions to be checked.
        let is_due = std::mem::take(&mut self.changes.check)
            || !awaited
            || self.changes.touched.any(Hints::ANYTHING);
        let check = match is_due {
            false => CodeCheck::Nothing,
            true if self.pool.pool.routines().version.is_empty() => CodeCheck::Sources,
            true => CodeCheck::Version,
        };
        self.send_state_query(awaited, check);
    }

    fn send_state_query(&mut self, awaited: bool, check: CodeCheck) {
        let Some(link) = &mut self.link else { return };
        let touched = std::mem::take(&mut self.changes.touched);
        self.changes.has_run_code = false;
        self.changes.code.query_sent();
        let routines = self.pool.pool.routines();
        let version = routines.version.clone();
        let names = Effects::array(self.state.effects.settings.union(&routines.settings));
        self.key.guard(true);
        link.info.checks.asked();
        link.info.checks.set_running(true);
        if self.state.listens() && self.proxy.shared.table.borrow().warm.is_some() {
            internal_query::announce_listener(link, &mut self.tracker);
        }
        internal_query::query_state(link, &mut self.tracker, &names, check);
        let (snapshot, routines) = Default::default();
        self.changes.query = Some(Box::new(StateQuery {
            snapshot,
            routines,
            check,
            version,
            failed: None,
            awaited,
            touched,
        }));
    }

    /// Handles the end of the state query, and sends the ReadyForQuery that waited for it.
    pub(crate) fn finish_state_query(&mut self) {
        let Some(query) = self.changes.query.take() else { return };
        self.link.iter().for_each(|link| link.info.checks.set_running(false));
        let awaited = query.awaited;
        if self.take_state(*query) {
            self.key.guard(false);
            if awaited {
                write::ready_for_query(self.client.output(), self.tracker.status());
            }
        }
    }

    /// Abandons the state query. Returns true if the client was waiting for it. Such a client has
    /// the result of its last statement, and now gets the missing ReadyForQuery.
    pub(crate) fn abandon_state_query(&mut self) -> bool {
        let Some(query) = self.changes.query.take() else { return false };
        self.link.iter().for_each(|link| link.info.checks.set_running(false));
        match query.awaited {
            true => write::ready_for_query(self.client.output(), self.tracker.status()),
            // The state remains unknown.
            false => self.changes.touched |= query.touched,
        }
        query.awaited
    }

    /// Takes what a state query has read about the stored code. The query asked for the settings of
    /// `version`. Returns the check with which the query should be repeated.
    fn take_code(
        &mut self,
        rows: RoutineRows,
        check: CodeCheck,
        version: &str,
    ) -> Option<CodeCheck> {
        let known = self.pool.pool.routines();
        if rows.version()? != known.version {
            if check != CodeCheck::Sources {
                return Some(CodeCheck::Sources);
            }
            self.pool.pool.set_routines(rows.finish());
        }
        let current = self.pool.pool.routines();
        if !self.split.on_standby() {
            self.changes.code.check(&current, &self.state.effects.called);
        }
        let is_complete = current.settings.is_empty()
            || known.version == version && current.settings.is_subset(&known.settings);
        (!is_complete).then_some(CodeCheck::Nothing)
    }

    /// Applies the result of the state query. Returns false if the query is repeated, because the
    /// stored code or more settings must be read.
    fn take_state(&mut self, query: StateQuery) -> bool {
        let StateQuery { snapshot, routines, check, version, failed, awaited, touched } = query;
        if failed.is_none() {
            match self.take_code(routines, check, &version) {
                None => self.changes.code.state_read(),
                Some(check) if self.tracker.is_idle() && self.client.is_request_complete() => {
                    self.changes.touched |= touched;
                    self.send_state_query(awaited, check);
                    return false;
                }
                // A waiting client has sent more messages meanwhile. Another query follows them.
                Some(_) => (self.changes.check, self.changes.has_run_code) = (true, true),
            }
        }
        let revision = self.state.revision();
        match (failed, &mut self.link) {
            (None, _) => {
                let renames = self.renames();
                self.state.described(snapshot, self.tracker.statements_mut(), renames);
                if renames && self.state.update_settings(self.startup.user()) {
                    self.link.iter_mut().for_each(|link| link.known.note_settings_change());
                }
            }
            (Some(error), link) => {
                self.state.read_failed(error);
                // A function may have removed the statements.
                link.iter_mut().for_each(|link| link.state_prepared = [false; 2]);
            }
        }
        if self.shares() && self.split.on_standby() && self.state.revision() != revision {
            self.lease.forget_last();
        }
        self.lease.set_private_state(self.shares() && self.has_private_state());
        self.publish_blocker();
        true
    }

    /// The FATAL error for a session that reads a sequence value that was lost with an earlier
    /// server.
    pub(crate) fn misses_sequence(&self, error: &Fields<'_>) -> Option<ErrorResponse> {
        let is_asked = matches!(error.get(b'R'), Some(b"currval_oid" | b"lastval"));
        let is_lost = self.replay.has_kept_key || self.state.has_lost_sequences() && !self.shares();
        (is_lost && is_asked && error.code() == b"55000").then(|| {
            ErrorResponse::fatal(
                sqlstate::ADMIN_SHUTDOWN,
                "terminating connection because the values of currval() and lastval() were lost with the previous server",
                String::from_utf8_lossy(error.message()).into_owned(),
                "Connect again. INSERT ... RETURNING is not affected by a change of primary.",
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_empty_queries_and_select_1_are_pings() {
        for text in ["", ";", "-- ping", "/* ping */", "select 1", " SELECT 1;\n"] {
            assert!(is_ping(text.as_bytes()), "{text}");
        }
        for text in ["select 1 from v", "select 1; select f()", "select 1 + 1", "table v"] {
            assert!(!is_ping(text.as_bytes()), "{text}");
        }
    }
}
