//! Internal queries, which the router runs on a client's server connection.
//!
//! They use the extended protocol with reserved names. They therefore leave the client's unnamed
//! statement and portals intact, and can be inserted between any two client messages.

use crate::{
    rules::{self, Rules},
    server_connection::ServerConnection,
};
use sempre_wire::pg::{
    Scanner, Side,
    listeners::ANNOUNCE,
    state::{ROUTINES_QUERY, STATE_QUERY, VERSION_QUERY},
    track::{Originator, Tracker},
    write,
};

const PORTAL: &[u8] = b"sempre";
const XID: &[u8] = b"sempre_xid";
const STATE: &[u8] = b"sempre_state";
const RULES: &[u8] = b"sempre_rules";
const ROUTINES: &[u8] = b"sempre_routines";
const BARRIER: &[u8] = b"sempre_barrier";

/// Returns the transaction id, and the LSN of a WAL record that contains it.
///
/// A server that has replayed that LSN knows the id and has not reused it. For a transaction
/// without an id, the query writes nothing and assigns no id.
const XID_TEXT: &[u8] = b"select pg_catalog.pg_current_xact_id_if_assigned(), \
    case when pg_catalog.pg_current_xact_id_if_assigned() is not null \
    then pg_catalog.pg_logical_emit_message(true, 'sempre', '') end, \
    pg_catalog.pg_last_wal_replay_lsn()";

/// A transaction whose replication implies the replication of all earlier commits. It waits for the
/// standbys regardless of the session's settings, and warns if that wait is cancelled.
pub(crate) const BARRIER_TEXT: &[u8] = b"select pg_catalog.set_config('synchronous_commit', \
    case when pg_catalog.current_setting('synchronous_commit') in ('off', 'local') then 'on' \
    else pg_catalog.current_setting('synchronous_commit') end, true), \
    pg_catalog.set_config('client_min_messages', 'warning', true), \
    pg_catalog.pg_logical_emit_message(true, 'sempre', '')";

/// Appended to [`BARRIER_TEXT`] if no warning arrived. Only a session that suppresses warnings then
/// needs the barrier.
const IF_NOT_WARNED: &[u8] = b" where pg_catalog.current_setting('client_min_messages') = 'error'";

/// The message that ends an internal query.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    /// The query is a request of its own.
    Sync,
    /// The query is part of the client's request, and precedes a client message.
    Flush,
}

/// Queries the transaction id.
pub(crate) fn query_xid(link: &mut ServerConnection, tracker: &mut Tracker, end: End) {
    let prepare = !std::mem::replace(&mut link.xid_prepared, true);
    ask(link, tracker, XID, prepare.then_some(XID_TEXT), None, end);
}

/// Asks for rules that return rows. No client request may be open.
pub(crate) fn query_rules(link: &mut ServerConnection, tracker: &mut Tracker) {
    link.rules = Rules::asked();
    ask(link, tracker, RULES, Some(rules::QUERY), None, End::Flush);
    let start = link.out.len();
    write::close_statement(&mut link.out, RULES);
    write::sync(&mut link.out);
    track(tracker, Originator::Proxy, &link.out[start..]);
}

/// What a state query also reads about the stored code of the database.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CodeCheck {
    Nothing,
    Version,
    Sources,
}

/// Queries the session state. `names` is an array of settings to read by name.
pub(crate) fn query_state(
    link: &mut ServerConnection,
    tracker: &mut Tracker,
    names: &str,
    check: CodeCheck,
) {
    match check {
        CodeCheck::Nothing => {}
        CodeCheck::Version => {
            let prepare = !std::mem::replace(&mut link.state_prepared[0], true);
            ask(link, tracker, ROUTINES, prepare.then_some(VERSION_QUERY), None, End::Flush);
        }
        // Every use of this name prepares it again.
        CodeCheck::Sources => ask(link, tracker, BARRIER, Some(ROUTINES_QUERY), None, End::Flush),
    }
    let prepare = !std::mem::replace(&mut link.state_prepared[1], true);
    ask(link, tracker, STATE, prepare.then_some(STATE_QUERY), Some(names), End::Sync);
}

/// Makes a switchover wait for a listening session. A state query must follow.
pub(crate) fn announce_listener(link: &mut ServerConnection, tracker: &mut Tracker) {
    // Every use of this name prepares it again.
    ask(link, tracker, BARRIER, Some(ANNOUNCE.as_bytes()), None, End::Flush);
}

/// Returns the messages that close the router's statements, which a client is about to list.
pub(crate) fn write_close(link: &mut ServerConnection) -> Vec<u8> {
    let mut out = Vec::new();
    for name in [XID, STATE, ROUTINES, BARRIER] {
        write::close_statement(&mut out, name);
    }
    (link.xid_prepared, link.state_prepared) = (false, [false; 2]);
    out
}

/// Sends a barrier. `in_doubt`: the barrier runs only if the session suppresses warnings.
pub(crate) fn send_barrier(link: &mut ServerConnection, tracker: &mut Tracker, in_doubt: bool) {
    let condition: &[u8] = if in_doubt { IF_NOT_WARNED } else { b"" };
    let text = [BARRIER_TEXT, condition].concat();
    ask(link, tracker, BARRIER, Some(&text), None, End::Sync);
}

fn ask(
    link: &mut ServerConnection,
    tracker: &mut Tracker,
    name: &[u8],
    text: Option<&[u8]>,
    parameter: Option<&str>,
    end: End,
) {
    let out = &mut link.out;
    let start = out.len();
    write_query(out, name, text, parameter, end);
    track(tracker, Originator::Proxy, &out[start..]);
}

/// Tracks messages that the router generated. `originator` receives the responses.
pub(crate) fn track(tracker: &mut Tracker, originator: Originator, mut messages: &[u8]) {
    let mut scanner = Scanner::new(Side::Frontend);
    while let Ok(Some(piece)) = scanner.next(messages) {
        // The tracker always has room, because client input stops well before the limit.
        let _ = tracker.sent(originator, &piece);
        messages = &messages[piece.size()..];
    }
}

fn write_query(
    out: &mut Vec<u8>,
    name: &[u8],
    text: Option<&[u8]>,
    parameter: Option<&str>,
    end: End,
) {
    if let Some(text) = text {
        // The statement may exist already. Closing a missing statement is not an error.
        write::close_statement(out, name);
        write::parse(out, name, text, &[]);
    }
    let parameter = parameter.map(|text| [Some(text.as_bytes())]);
    write::bind(out, PORTAL, name, parameter.as_ref().map_or(&[], |one| &one[..]));
    write::execute(out, PORTAL, 0);
    write::close_portal(out, PORTAL);
    match end {
        End::Sync => write::sync(out),
        End::Flush => write::flush(out),
    }
}
