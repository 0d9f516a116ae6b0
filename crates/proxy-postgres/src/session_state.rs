//! The saved state of a session, which is restored on another server.
//!
//! [`crate::state_checks`] reads the state from the server. If some state cannot be restored, the
//! session ends with an error that names it when the session leaves its server.

use crate::{
    exchange::{Exchange, ExchangeError, Responses},
    server_connection::ServerConnection,
    session::Session,
};
use sempre_wire::pg::{
    Side,
    state::{Effects, Snapshot},
    track::{Hints, Statements, Text, Verb},
    write,
};
use std::collections::{BTreeMap, HashMap};

/// Undoes what a client may have left on a connection, except prepared statements.
const RESET: &[u8] = b"set session authorization default; reset role; reset all; close all; \
    unlisten *; discard temp; discard sequences; select pg_catalog.pg_advisory_unlock_all()";
const SET_NAME: &[u8] = b"select pg_catalog.set_config('application_name', $1, false)";

/// The session state, except for protocol-level prepared statements, which the tracker holds.
#[derive(Default)]
pub(crate) struct SavedState {
    snapshot: Option<Box<Snapshot>>,
    /// See [`Self::settings`].
    settings: Box<[u8]>,
    /// Incremented when the snapshot changes.
    revision: u64,
    /// The effects of the session's statements.
    pub effects: Effects,
    /// The server's error, if the last attempt to read the state failed.
    unread: Option<Box<str>>,
    /// The session may have taken values from sequences on its present connection.
    used_sequences: bool,
    /// The session may have used sequences on an earlier connection. No command restores `currval`
    /// and `lastval`.
    lost_sequences: bool,
}

impl SavedState {
    /// Notes a completed client command. Sequences cannot be used `on_standby`.
    pub fn command_completed(&mut self, tag: &[u8], text: Text, on_standby: bool) {
        if matches!(tag, b"DISCARD ALL" | b"DISCARD SEQUENCES") {
            (self.used_sequences, self.lost_sequences) = (false, false);
        } else if !on_standby {
            self.used_sequences |= text.hints.any(Hints::SEQUENCES | Hints::CALLS)
                || text.statements > 1
                || matches!(text.verb, Verb::Write | Verb::Copy | Verb::Execute | Verb::Other);
        }
        if tag == b"DISCARD ALL" {
            self.effects.discard();
        }
    }

    /// Whether values of `currval` and `lastval` may have been lost with an earlier connection.
    pub fn has_lost_sequences(&self) -> bool {
        self.lost_sequences
    }

    /// Notes that the state query failed with this error.
    pub fn read_failed(&mut self, error: String) {
        self.unread = Some(error.into());
    }

    /// Stores a new snapshot. `renamed`: the client's statements have other names on the server.
    pub fn described(
        &mut self,
        mut snapshot: Box<Snapshot>,
        statements: &mut Statements,
        renamed: bool,
    ) {
        let protocol = std::mem::take(&mut snapshot.protocol);
        if !renamed {
            statements.retain(|name| protocol.iter().any(|known| known[..] == *name));
        }
        self.revision += u64::from(self.snapshot.as_ref() != Some(&snapshot));
        (self.snapshot, self.unread) = (Some(snapshot), None);
    }

    /// Derives [`Self::settings`] from the snapshot. Returns whether they have changed.
    pub fn update_settings(&mut self, user: &[u8]) -> bool {
        let mut out = Vec::new();
        if let Some(snapshot) = &self.snapshot {
            snapshot.write_settings(&mut out, user, &self.effects.session_settings);
        }
        let changed = *self.settings != *out;
        self.settings = out.into();
        changed
    }

    /// The request that gives a reset connection the session's settings and role. It is empty if
    /// there are none, or if the session never shares connections.
    pub fn settings(&self) -> &[u8] {
        &self.settings
    }

    /// Notes that the session has moved to another server connection.
    pub fn moved(&mut self) {
        self.lost_sequences |= std::mem::take(&mut self.used_sequences);
    }

    /// A number that changes with the snapshot.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The value of a setting that the session has changed.
    pub fn setting(&self, name: &[u8]) -> Option<&[u8]> {
        self.snapshot.as_ref()?.setting(name)
    }

    /// Whether the state has ever been read.
    pub fn was_read(&self) -> bool {
        self.snapshot.is_some()
    }

    /// The `PREPARE` statements of the session.
    pub fn prepared_texts(&self) -> impl Iterator<Item = &[u8]> {
        self.snapshot.iter().flat_map(|snapshot| snapshot.prepared_texts())
    }

    /// Whether the session listens for notifications.
    pub fn listens(&self) -> bool {
        self.snapshot.as_ref().is_some_and(|snapshot| snapshot.listens())
    }

    /// The statements that restore only the channels, without Sync.
    pub fn listen_again(&self) -> Vec<u8> {
        let mut out = Vec::new();
        if let Some(snapshot) = &self.snapshot {
            snapshot.write_channels(&mut out);
        }
        out
    }

    /// Restores the session on a connection in one round trip. Returns the parameters and
    /// notifications that the server sent meanwhile.
    pub async fn restore(
        &self,
        first: Preparation<'_>,
        statements: &Statements,
        link: &mut ServerConnection,
    ) -> Result<Responses, RestoreError> {
        let ServerConnection { stream, kept, known, .. } = link;
        let mut out = Vec::new();
        if first.reset {
            write::query(&mut out, RESET);
        }
        if let Some(name) = first.name {
            write::parse(&mut out, b"", SET_NAME, &[]);
            write::bind(&mut out, b"", b"", &[Some(name)]);
            write::execute(&mut out, b"", 0);
            write::sync(&mut out);
        }
        let before = usize::from(first.reset) + usize::from(first.name.is_some());
        let mut what = Vec::new();
        if let Some(settings) = first.settings {
            out.extend_from_slice(settings);
            what.push("the settings of the session".to_owned());
        }
        if let Some(snapshot) = &self.snapshot {
            what.extend(snapshot.write(&mut out));
        }
        let mut cycles = before + what.len();
        // The unnamed statement is restored last, because the earlier steps overwrite it.
        let (unnamed, named): (Vec<_>, Vec<_>) =
            statements.iter().partition(|(name, _)| name.is_empty());
        // If a Parse fails now, the client gets the appropriate error when it uses the statement.
        let mut described = BTreeMap::new();
        for (name, statement) in named.into_iter().chain(unnamed) {
            let Some(raw) = statement.raw() else { continue };
            out.extend_from_slice(raw);
            if let Some(result) = statement.result_type() {
                write::describe_statement(&mut out, name);
                described.insert(cycles, (statement.number(), result));
            }
            write::sync(&mut out);
            cycles += 1;
        }
        known.set_changed(HashMap::new());
        if cycles == 0 {
            return Ok(Responses::default());
        }
        let mut exchange = Exchange::new(stream, Side::Backend, std::mem::take(kept));
        let answers = exchange.ask(&out, cycles).await?;
        *kept = exchange.rest();
        let changed = answers.descriptions.iter().filter_map(|(cycle, actual)| {
            let (number, _) = described.get(cycle).filter(|(_, result)| result != actual)?;
            Some((*number, *actual))
        });
        known.set_changed(changed.collect());
        let Some((cycle, _, message)) = answers.errors.first() else { return Ok(answers) };
        match cycle.checked_sub(before).map(|at| what.get(at)) {
            None => Err(RestoreError::First),
            Some(Some(what)) => Err(RestoreError::Refused(format!("{what}: {message}"))),
            Some(None) => Ok(answers),
        }
    }
}

impl Session<'_> {
    /// Describes the state that cannot be restored on another connection, if there is any.
    pub(crate) fn migration_blocker(&self) -> Option<String> {
        // A session that shares its connections gives such state up after each transaction.
        let possible =
            self.changes.code.state().or(self.state.effects.possible).filter(|_| !self.lends());
        match (self.known_blocker(), possible) {
            (Some(known), Some(possible)) => Some(format!("{known}, and possibly {possible}")),
            (known, possible) => known.or(possible.map(str::to_owned)),
        }
    }

    /// Like [`Self::migration_blocker`], without the state that code only may have left.
    pub(crate) fn known_blocker(&self) -> Option<String> {
        match self.tracker.statements().incomplete() {
            true => Some("more or longer prepared statements than the router can store".into()),
            false => self.unrestorable(),
        }
    }

    /// Shows in the client list whether the session can migrate.
    pub(crate) fn publish_blocker(&self) {
        use sempre_model::sessions::MigrationBlocker;
        self.activity.set_blocker(match self.password_was_relayed() {
            true => Some(MigrationBlocker::new(
                "the router cannot repeat the login",
                "log in with a password, and give a standalone router `--auth-user`",
            )),
            false => self.migration_blocker().as_deref().map(MigrationBlocker::of_state),
        });
    }

    fn unrestorable(&self) -> Option<String> {
        let SavedState { snapshot, effects, unread, .. } = &self.state;
        let mut all: Vec<_> =
            snapshot.iter().flat_map(|state| state.unrestorable.clone()).collect();
        all.extend(effects.unreadable.iter().map(ToString::to_string));
        all.extend(self.pool.pool.routines().unreadable(&effects.called));
        all.extend(unread.iter().map(|error| format!("state that could not be read ({error})")));
        (!all.is_empty()).then(|| all.join(", "))
    }

    /// Whether the session has state that pins it to its connection.
    pub(crate) fn has_private_state(&self) -> bool {
        self.state.snapshot.as_ref().is_some_and(|state| state.is_private())
            || self.unrestorable().is_some()
    }

    /// Whether the session may leave state that DISCARD ALL does not remove: empty custom settings,
    /// a random seed, or a loaded library.
    pub(crate) fn leaves_residue(&self) -> bool {
        let (effects, routines) = (&self.state.effects, self.pool.pool.routines());
        !effects.settings.is_empty()
            || !effects.unreadable.is_empty()
            || routines.any_lasting(&effects.called)
    }
}

/// The steps that a connection needs before a session is restored on it.
#[derive(Clone, Copy)]
pub(crate) struct Preparation<'a> {
    /// Reset the state of the previous client.
    pub reset: bool,
    /// Set `application_name`.
    pub name: Option<&'a [u8]>,
    /// Send [`SavedState::settings`].
    pub settings: Option<&'a [u8]>,
}

/// Why a session cannot be restored.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RestoreError {
    #[error("{0}")]
    Exchange(#[from] ExchangeError),
    /// The reset or `application_name` failed. Any name is valid, so the server is at fault.
    #[error("could not reset the server connection for this client")]
    First,
    #[error("the new server refuses to restore {0}")]
    Refused(String),
    /// The state that stored code may have left on the lost server.
    #[error("the session may have {0}")]
    Unread(String),
}
