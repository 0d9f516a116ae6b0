//! The error packets that the router sends to clients.

use sempre_model::MemberId;
use sempre_route::{
    CutReason,
    final_message::{self, FailureKind, RouteFailure},
};
use sempre_wire::my::{Failure, code};
use std::net::IpAddr;

/// The SQLSTATE for a broken connection, after which the client should reconnect.
const LINK_FAILURE: &[u8; 5] = b"08S01";

/// Converts an error of the router to an error packet.
pub(crate) fn route_failure(error: &RouteFailure) -> Failure {
    let (code, state) = match error.kind {
        FailureKind::TooManyConnections => (code::TOO_MANY_CONNECTIONS, b"08004"),
        _ => (code::SERVER_SHUTDOWN, LINK_FAILURE),
    };
    let mut message = error.message.to_owned();
    for (mark, more) in [(": ", error.detail.as_str()), (" ", error.hint)] {
        if !more.is_empty() {
            message = message + mark + more;
        }
    }
    Failure::new(code, state, message)
}

/// Ends a session that cannot be migrated. `what` names the state.
pub(crate) fn lost_state(what: &str) -> Failure {
    let message = format!(
        "the server has changed, and this session cannot continue because it lost {what}. Reconnect to the same address."
    );
    Failure::new(code::SERVER_SHUTDOWN, LINK_FAILURE, message)
}

/// Refuses a client whose account matches only the router's address.
pub(crate) fn hidden_address(user: &[u8], address: IpAddr) -> Failure {
    let user = String::from_utf8_lossy(user);
    let message = format!(
        "Access denied for user '{user}'@'{address}': the server does not accept client addresses \
         from this router (proxy_protocol_networks), and the account for the router's address does \
         not match the client's"
    );
    Failure::new(code::ACCESS_DENIED, b"28000", message)
}

/// Refuses a connection of a parallel dump that cannot reach the server of the others.
pub(crate) fn dump_server_left_out(member: &MemberId) -> Failure {
    let message = format!(
        "this program's other connections use {member}, which gets no new clients now. A dump from \
         two servers would be inconsistent. Close those connections and try again."
    );
    Failure::new(code::SERVER_SHUTDOWN, LINK_FAILURE, message)
}

/// Refuses a KILL that may be a driver's attempt to cancel a query on another connection.
pub(crate) fn ambiguous_kill(id: u32) -> Failure {
    let message = format!(
        "connection id {id} is ambiguous: it names a connection on this server, and also a busy \
         client that received it from another server. Run the KILL directly on the server."
    );
    Failure::new(code::NO_SUCH_THREAD, b"HY000", message)
}

/// Ends a MySQL session that exceeded `wait_timeout` while it had no server connection.
pub(crate) fn idle_timeout() -> Failure {
    Failure::new(code::IDLE_TIMEOUT, b"HY000", "the session was idle for longer than wait_timeout")
}

/// A transaction was lost with its server.
pub(crate) fn rolled_back() -> Failure {
    Failure::new(
        code::DEADLOCK,
        b"40001",
        "the primary has changed; the transaction was rolled back. Retry the transaction; the session remains open.",
    )
}

/// The outcome of a statement is unknown.
pub(crate) fn unknown() -> Failure {
    Failure::new(
        code::ERROR_DURING_COMMIT,
        b"08007",
        "the connection to the server was lost; the statement may or may not have been committed. \
         Check its outcome before you retry it; the session remains open.",
    )
}

/// An SQL node of NDB reported `cause` without having learned the outcome of a statement.
pub(crate) fn unanswered(cause: &Failure) -> Failure {
    let cause = String::from_utf8_lossy(&cause.message);
    Failure::new(
        code::ERROR_DURING_COMMIT,
        b"08007",
        format!(
            "the data nodes did not answer; the statement may or may not have been committed. \
             Check its outcome before you retry it; the session remains open. The server reported: \
             {cause}"
        ),
    )
}

/// The outcome of a transaction is unknown, and the session ends because of `why`.
pub(crate) fn unknown_and_ended(why: &Failure) -> Failure {
    let why = String::from_utf8_lossy(&why.message);
    Failure::new(
        code::ERROR_DURING_COMMIT,
        b"08007",
        format!(
            "the connection to the server was lost; the transaction may or may not have been committed. The session has ended: {why}"
        ),
    )
}

/// The server violated the protocol or disconnected during an exchange.
pub(crate) fn server_gone() -> Failure {
    route_failure(&final_message::server_gone())
}

/// The authentication error, in the server's wording.
pub(crate) fn access_denied(user: &[u8], host: &str) -> Failure {
    let user = String::from_utf8_lossy(user);
    Failure::new(
        code::ACCESS_DENIED,
        b"28000",
        format!("Access denied for user '{user}'@'{host}' (using password: YES)"),
    )
}

/// Refuses an unencrypted client on a port that requires TLS.
pub(crate) fn not_encrypted() -> Failure {
    Failure::new(
        code::SECURE_TRANSPORT_REQUIRED,
        b"HY000",
        "this port accepts only encrypted connections. Connect with TLS (--ssl).",
    )
}

/// Refuses a command that the router does not forward.
pub(crate) fn unsupported_command() -> Failure {
    Failure::new(
        code::NOT_SUPPORTED,
        b"42000",
        "the router does not support this command. Replication and shutdown need a direct connection to the server.",
    )
}

/// The prepared statement does not exist.
pub(crate) fn unknown_statement(id: u32) -> Failure {
    Failure::new(
        code::UNKNOWN_STATEMENT,
        b"HY000",
        format!("Unknown prepared statement handler ({id}). Prepare it again."),
    )
}

/// Ends a session whose login only the client could repeat.
pub(crate) fn login_not_repeatable(plugin: &[u8]) -> Failure {
    let plugin = String::from_utf8_lossy(plugin);
    lost_state(&format!("its login, which only the client can repeat ({plugin})"))
}

/// Refuses a login whose password would reach the server unencrypted.
pub(crate) fn needs_encryption(plugin: &[u8]) -> Failure {
    let plugin = String::from_utf8_lossy(plugin);
    let message = format!(
        "logging in with {plugin} needs an encrypted connection from the router to the server. \
         Enable TLS for the router's server connections."
    );
    Failure::new(code::SECURE_TRANSPORT_REQUIRED, b"HY000", message)
}

/// The session exceeded the router's limit on prepared statements.
pub(crate) fn too_many_statements() -> Failure {
    let message = "this session has too many prepared statements. Close the unused ones.";
    Failure::new(code::TOO_MANY_STATEMENTS, b"42000", message)
}

/// The router is shutting down. `in_doubt` is set if the in-flight statement may have been
/// committed, which can no longer be resolved.
pub(crate) fn shutdown(in_doubt: bool) -> Failure {
    if !in_doubt {
        return route_failure(&final_message::cut_error(&CutReason::Shutdown));
    }
    Failure::new(
        code::ERROR_DURING_COMMIT,
        b"08007",
        "the router is shutting down and the server has not responded; the statement may or may \
         not have been committed. Reconnect and check its outcome before you retry it.",
    )
}

/// Whether InnoDB has rolled back the transaction of a COMMIT, because a transaction of another group
/// member needed its rows. The text of the error is translated, but has the engine's number first.
pub(crate) fn is_aborted_commit(failure: &Failure) -> bool {
    const ENGINE_DEADLOCK: &[u8] = b"149";
    let mut numbers = failure.message.split(|byte| !byte.is_ascii_digit());
    failure.code == code::ERROR_DURING_COMMIT
        && numbers.find(|word| !word.is_empty()) == Some(ENGINE_DEADLOCK)
}

/// Whether the server does not know the outcome of a commit.
pub(crate) fn is_undecided_commit(failure: &Failure) -> bool {
    matches!(failure.code, code::ERROR_DURING_COMMIT | code::HOOK_FAILED)
        && !is_aborted_commit(failure)
}
