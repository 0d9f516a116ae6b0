//! Protocol-level prepared statements on shared server connections. Repeated unnamed statements use
//! the same mechanism, also without transaction pooling ([`repeated`]).
//!
//! Each statement text has one name on all server connections of a router ([`Registry`]). The
//! router replaces the client's names with these. If a connection lacks a statement, the router
//! inserts its Parse before the message that uses it. Responses contain no names.
//!
//! After an error the server skips the rest of a cycle. A statement is therefore confirmed only
//! when a cycle has ended without an error. Until then it is sent again in each cycle.

mod repeated;
mod result_type;

pub(crate) use result_type::{Checked, outdated_error};

use crate::{internal_query, server_connection::ServerConnection, session::Session};
use repeated::Repeated;
use sempre_route::lock;
use sempre_wire::pg::{
    BindNames, Parse, Piece,
    scan::HEADER,
    track::{Kind, Originator, Pending, Prepared, ResultType, Tracker},
    write,
};
use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Mutex, atomic::Ordering::Relaxed},
};

/// The number of texts at which the router forgets those that no client uses.
const TEXTS_MAX: usize = 20_000;
/// The maximum number of statements per client. A client with more is pinned to its connection.
const NAMES_MAX: usize = 1_000;
/// A name that no statement has. Closing it produces a response and has no effect.
const UNUSED_NAME: &[u8] = b"sempre_none";
/// The prefix of all server-side names. A number follows it.
const PREFIX: &[u8] = b"sempre_p";

/// A statement text with its parameter types and its server-side name.
pub(crate) struct SharedStatement {
    number: u64,
    name: Vec<u8>,
    /// The part of the Parse body after the name.
    behind: Arc<[u8]>,
}

impl SharedStatement {
    fn write_parse(&self, out: &mut Vec<u8>) {
        write::message(out, b'P', |out| {
            out.extend_from_slice(&self.name);
            out.push(0);
            out.extend_from_slice(&self.behind);
        });
    }
}

/// The shared statements of a router.
#[derive(Default)]
pub(crate) struct Registry {
    inner: Mutex<(u64, Texts)>,
}

/// Keyed by the part of the Parse body after the name.
type Texts = HashMap<Arc<[u8]>, Arc<SharedStatement>>;

impl Registry {
    fn get(&self, behind: &[u8]) -> Arc<SharedStatement> {
        let mut inner = lock(&self.inner);
        let (next, texts) = &mut *inner;
        if let Some(shared) = texts.get(behind) {
            return shared.clone();
        }
        if texts.len() >= TEXTS_MAX {
            texts.retain(|_, shared| Arc::strong_count(shared) > 1);
        }
        *next += 1;
        let behind: Arc<[u8]> = behind.into();
        let name = [PREFIX, next.to_string().as_bytes()].concat();
        let shared = Arc::new(SharedStatement { number: *next, name, behind: behind.clone() });
        texts.insert(behind, shared.clone());
        shared
    }
}

/// The shared statements that are prepared on one server connection.
#[derive(Default)]
pub(crate) struct PreparedCache {
    statements: BTreeMap<u64, State>,
    /// The statements that are not confirmed yet.
    fresh: Vec<u64>,
    /// An error has occurred since they were sent.
    failed: bool,
    cycle: u64,
    clock: u64,
    /// Statements sent up to this clock value must be prepared again.
    outdated: u64,
    /// The settings of the client that prepared the statements: see [`Self::assign`].
    settings: Vec<u8>,
    /// That client has changed its settings since.
    settings_changed: bool,
    /// It is rare, and an idle session must stay small.
    described: Option<Box<result_type::Described>>,
}

struct State {
    used: u64,
    sent: u64,
    /// The cycle in which the statement was sent. `None`: it is confirmed.
    since: Option<u64>,
    name: Vec<u8>,
    /// The columns, if the router has asked for them.
    result: Option<ResultType>,
}

impl State {
    fn is_usable(&self, outdated: u64, cycle: u64) -> bool {
        self.sent > outdated && self.since.is_none_or(|since| since == cycle)
    }
}

impl PreparedCache {
    pub fn clear(&mut self) {
        self.statements.clear();
        self.fresh.clear();
    }

    /// Notes that a message that ends a cycle was sent.
    pub fn cycle_ends(&mut self) {
        self.cycle += 1;
    }

    /// Notes an error from the server.
    pub fn failed(&mut self) {
        self.failed = true;
    }

    /// Marks all statements to be prepared again on their next use, after a definition has changed.
    pub fn outdate(&mut self) {
        self.outdated = self.clock;
    }

    /// Notes that a client with these settings gets the connection. A statement keeps the
    /// meaning that `TimeZone` or `search_path` gave to its constants and parameters at Parse, so
    /// only clients with equal settings share it.
    pub fn assign(&mut self, settings: &[u8]) {
        if std::mem::take(&mut self.settings_changed) || self.settings != settings {
            self.outdate();
            settings.clone_into(&mut self.settings);
        }
    }

    /// Notes that the connection's client has changed its settings.
    pub fn note_settings_change(&mut self) {
        self.settings_changed = true;
    }

    /// Whether an inserted Parse may have failed.
    pub fn is_fresh(&self) -> bool {
        !self.fresh.is_empty()
    }

    /// Confirms or discards the new statements, once all responses have arrived.
    pub fn all_answered(&mut self) {
        let failed = std::mem::take(&mut self.failed);
        for number in self.fresh.drain(..) {
            if failed {
                self.statements.remove(&number);
            } else if let Some(state) = self.statements.get_mut(&number) {
                state.since = None;
            }
        }
    }

    /// Records a use. Returns whether the statement is prepared.
    fn uses(&mut self, shared: &SharedStatement) -> bool {
        self.clock += 1;
        let Some(state) = self.statements.get_mut(&shared.number) else { return false };
        state.used = self.clock;
        state.is_usable(self.outdated, self.cycle)
    }

    /// The columns of a statement that needs no new Parse, if they are known.
    fn result_type(&self, shared: &SharedStatement) -> Option<ResultType> {
        let state = self.statements.get(&shared.number)?;
        state.result.filter(|_| state.is_usable(self.outdated, self.cycle))
    }

    /// Records a Parse. Returns the name of the statement to evict, if any.
    fn sends(&mut self, shared: &SharedStatement, limit: usize) -> Option<Vec<u8>> {
        self.clock += 1;
        let (used, since) = (self.clock, Some(self.cycle));
        let state = State { used, sent: used, since, name: shared.name.clone(), result: None };
        self.statements.insert(shared.number, state);
        self.fresh.push(shared.number);
        if self.statements.len() <= limit.max(1) {
            return None;
        }
        let oldest = self.statements.iter().min_by_key(|(_, state)| state.used);
        let number = *oldest?.0;
        self.statements.remove(&number).map(|state| state.name)
    }

    /// Records a repeated Parse of the unnamed statement, which may fail too.
    fn sends_unnamed(&mut self) {
        // No shared statement has this number.
        self.fresh.push(0);
    }
}

/// The prepared statements of one client.
#[derive(Default)]
pub(crate) struct ClientStatements {
    names: BTreeMap<Box<[u8]>, Arc<SharedStatement>>,
    /// The attachment in which the unnamed statement was last sent. 0: it must be sent again.
    unnamed: u64,
    /// The router, not the client, sent the unnamed statement last.
    sent_again: bool,
    repeated: Repeated,
}

impl ClientStatements {
    pub fn clear(&mut self) {
        self.names.clear();
    }
}

impl Session<'_> {
    /// Whether any of the client's statements may have another name on the server.
    pub(crate) fn renames_any(&self) -> bool {
        self.renames() || self.proxy.settings.prepare_threshold > 0
    }

    /// Whether the message uses a statement whose definition depends on pending responses.
    pub(crate) fn is_open_name(&self, tag: u8, body: &[u8]) -> bool {
        let name = match (tag, body) {
            (b'B', _) => BindNames::decode(body).map_or(&b""[..], |names| names.statement),
            (b'D', [b'S', rest @ ..]) => rest.split(|byte| *byte == 0).next().unwrap_or_default(),
            _ => return false,
        };
        if !name.is_empty() {
            return self.renames() && self.tracker.statement_is_open(name);
        }
        let ours = |pending: &Pending| pending.originator == Originator::Proxy && defines(pending);
        let mut behind_ours = self.tracker.pending().skip_while(|pending| !ours(pending));
        self.tracker.statement_is_open(name)
            || (self.names.sent_again && behind_ours.any(Pending::ends_cycle))
    }

    /// Handles an error, after which the server skips messages. If it skips a Parse of the unnamed
    /// statement, it keeps the previous one, which may be empty or another client's. Call this
    /// before the tracker sees the error.
    pub(crate) fn doubt_unnamed(&mut self) {
        if self.tracker.pending().any(defines) {
            self.names.unnamed = 0;
        }
    }

    /// Rewrites a client message to use server-side names. `None`: the message is unchanged.
    pub(crate) fn renamed(&mut self, tag: u8, body: &[u8], piece: &Piece<'_>) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        match (tag, piece) {
            (b'P', Piece::Whole(_)) => {
                let name = Parse::name_of(body).ok()?;
                let behind = &body[name.len() + 1..];
                if name.is_empty() {
                    return self.parse_unnamed(behind);
                }
                if !self.renames() {
                    self.names.repeated.gives_name();
                    return None;
                }
                if self.names.names.len() >= NAMES_MAX {
                    self.lease.pin_permanently();
                    return None;
                }
                let shared = self.proxy.pools.statements.get(behind);
                self.names.names.insert(name.into(), shared.clone());
                self.pool.pool.counts.client_parses.fetch_add(1, Relaxed);
                self.parse(&mut out, &shared);
            }
            // The Parse is too long to be stored.
            (b'P', _) => {
                let name = Parse::name_of(body).unwrap_or(b"?");
                match name {
                    [] if self.tracker.is_skipping() => {}
                    [] => self.unnamed_is_sent(),
                    _ => self.lease.pin_permanently(),
                }
                return None;
            }
            (b'B', _) => {
                let names = BindNames::decode(body).ok()?;
                let Some(shared) = self.shared(names.statement, &mut out) else {
                    return self.with_raw(out, piece);
                };
                self.pool.pool.counts.binds.fetch_add(1, Relaxed);
                self.make_known(&mut out, &shared, false);
                renamed_bind(&mut out, &shared.name, &names, body, piece);
            }
            (b'D' | b'C', Piece::Whole(_)) if body.first() == Some(&b'S') => {
                let name = body[1..].split(|byte| *byte == 0).next().unwrap_or_default();
                if tag == b'D' {
                    let Some(shared) = self.shared(name, &mut out) else {
                        return self.with_raw(out, piece);
                    };
                    self.make_known(&mut out, &shared, false);
                    write::describe_statement(&mut out, &shared.name);
                } else {
                    self.names.names.remove(name)?;
                    write::close_statement(&mut out, UNUSED_NAME);
                }
            }
            _ => return None,
        }
        Some(out)
    }

    /// Updates the sets of prepared statements, once all responses have arrived.
    pub(crate) fn all_answered(&mut self) {
        self.names.repeated.all_answered();
        self.names.sent_again = false;
        let own = self.tracker.statements().names();
        self.activity.set_prepared(own);
        let renames = self.renames();
        if let Some(link) = &mut self.link {
            link.known.all_answered();
            // With renaming, the client's own names do not exist on the connection.
            let of_client = if renames { 0 } else { own };
            link.info.prepared.store(of_client + link.known.statements.len(), Relaxed);
        }
    }

    /// Rewrites an error to contain the client's name for a statement. `None`: it names no
    /// statement.
    pub(crate) fn renamed_back(&self, piece: &Piece<'_>) -> Option<Vec<u8>> {
        let Piece::Whole(message) = piece else { return None };
        if !self.renames_any() {
            return None;
        }
        let at = message.body.windows(PREFIX.len()).position(|part| part == PREFIX)?;
        let (before, found) = message.body.split_at(at);
        let digits = found[PREFIX.len()..].iter().take_while(|byte| byte.is_ascii_digit());
        let (found, behind) = found.split_at(PREFIX.len() + digits.count());
        // Matched by text, because a redefinition of the client's name may already be in flight.
        let texts = &self.proxy.pools.statements;
        let (name, _) = self.tracker.statements().iter().find(|(name, prepared)| {
            behind_name(prepared, name).is_some_and(|behind| texts.get(behind).name == found)
        })?;
        let mut out = Vec::new();
        write::message(&mut out, message.tag, |out| {
            out.extend_from_slice(&[before, name, behind].concat());
        });
        Some(out)
    }

    /// Appends the unchanged message to `out`.
    fn with_raw(&mut self, mut out: Vec<u8>, piece: &Piece<'_>) -> Option<Vec<u8>> {
        if out.is_empty() {
            return None;
        }
        out.extend_from_slice(piece.raw());
        Some(out)
    }

    /// The shared statement for a client's name. The unnamed statement is sent again if it was
    /// prepared on another connection.
    fn shared(&mut self, name: &[u8], out: &mut Vec<u8>) -> Option<Arc<SharedStatement>> {
        if name.is_empty() {
            if self.tracker.is_skipping() {
                // The server would skip the repeated Parse.
                return None;
            }
            let repeated = self.unnamed_used();
            if repeated.is_none() && self.names.unnamed != self.lease.attachment() {
                (self.names.unnamed, self.names.sent_again) = (self.lease.attachment(), true);
                let raw = self.tracker.statement(b"").and_then(Prepared::raw);
                let raw = raw.map(<[u8]>::to_vec);
                if let Some(link) = &mut self.link {
                    link.known.sends_unnamed();
                }
                inject(&mut self.tracker, out, |out| match &raw {
                    Some(raw) => out.extend_from_slice(raw),
                    // An unnamed statement that another client left must not be used.
                    None => write::close_statement(out, b""),
                });
            }
            return repeated;
        }
        if !self.renames() {
            return None;
        }
        // If the last Parse of this name failed or was skipped, the name means another statement.
        let behind = behind_name(self.tracker.statement(name)?, name)?;
        let known = self.names.names.get(name).filter(|shared| *shared.behind == *behind);
        if let Some(shared) = known {
            return Some(shared.clone());
        }
        let shared = self.proxy.pools.statements.get(behind);
        self.names.names.insert(name.into(), shared.clone());
        Some(shared)
    }

    /// Writes the client's Parse with the shared name.
    fn parse(&mut self, out: &mut Vec<u8>, shared: &SharedStatement) {
        self.pool.pool.counts.server_parses.fetch_add(1, Relaxed);
        self.make_known(out, shared, true);
        shared.write_parse(out);
    }

    /// Prepares a statement on the connection if necessary. `parsed`: the caller writes the Parse.
    fn make_known(&mut self, out: &mut Vec<u8>, shared: &SharedStatement, parsed: bool) {
        let Some(ServerConnection { known, .. }) = &mut self.link else { return };
        if known.uses(shared) && !parsed {
            return;
        }
        let limit = self.proxy.current.borrow().pool.max_prepared_statements;
        if let Some(gone) = known.sends(shared, limit) {
            inject(&mut self.tracker, out, |out| write::close_statement(out, &gone));
        }
        // The statement may exist already. Closing a missing statement is not an error.
        inject(&mut self.tracker, out, |out| write::close_statement(out, &shared.name));
        if !parsed {
            self.pool.pool.counts.server_parses.fetch_add(1, Relaxed);
            inject(&mut self.tracker, out, |out| shared.write_parse(out));
        }
    }
}

/// Writes a Bind, or the beginning of a long one, with another statement name.
fn renamed_bind(out: &mut Vec<u8>, name: &[u8], names: &BindNames, body: &[u8], piece: &Piece) {
    match piece {
        Piece::Begin { length, .. } => {
            write::bind_begin(out, names.portal, name, *length, names.size);
            out.extend_from_slice(&body[names.size..]);
        }
        _ => write::bind_renamed(out, names.portal, name, &body[names.size..]),
    }
}

/// Whether the message creates or closes a prepared statement.
fn defines(pending: &Pending) -> bool {
    matches!(pending.kind, Kind::Parse | Kind::CloseStatement)
}

/// The part of a statement's Parse body after its name.
fn behind_name<'a>(prepared: &'a Prepared, name: &[u8]) -> Option<&'a [u8]> {
    prepared.raw()?.get(HEADER + name.len() + 1..)
}

/// Writes and tracks an internal message.
fn inject(tracker: &mut Tracker, out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    write(out);
    internal_query::track(tracker, Originator::Proxy, &out[start..]);
}
