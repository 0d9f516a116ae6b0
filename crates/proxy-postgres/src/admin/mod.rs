//! The admin database, which shows and controls the pools.
//!
//! Each port has its own. It accepts the commands of PgBouncer's console as simple queries, and
//! uses PgBouncer's names where the meaning is the same. A user authenticates as for any other
//! database, and must be listed in [`crate::ProxySettings::admin_users`].

mod control;
mod show;

use crate::{
    Proxy,
    exchange::{Exchange, violation},
    final_message,
    login::{log_in_first, prove},
    pool::{AuthMethod, close_gracefully},
    session::SessionEnd,
    startup::StartupMessage,
};
use sempre_route::{Rule, stream::Stream};
use sempre_wire::pg::{ErrorResponse, Side, TransactionStatus, md5, sqlstate, write};

/// The database through which a server authenticates a user without a verifier.
const MAINTENANCE: &str = "postgres";

/// The response to a command.
pub(crate) enum Answer {
    Rows {
        columns: &'static [&'static str],
        rows: Vec<Vec<Option<String>>>,
    },
    /// Only the command tag.
    Done(&'static str),
    /// A notice and the command tag.
    Noted(ErrorResponse, &'static str),
    /// The command failed, and the following commands are skipped.
    Failed(ErrorResponse),
}

/// Serves one client of the admin database.
pub(crate) async fn run(mut client: Stream, proxy: &Proxy, startup: &StartupMessage) {
    let user = String::from_utf8_lossy(startup.user());
    let may = proxy.current.borrow().admin_users.iter().any(|admin| *admin == user);
    let rest = match authenticate(&mut client, proxy, startup, may).await {
        Ok(rest) => rest,
        Err(end) => return end.report(&mut client).await,
    };
    if !may {
        let message = format!("user \"{user}\" may not use the admin database");
        let hint = "Add the user to the routing setting admin_users.";
        let error = ErrorResponse::fatal(sqlstate::INVALID_AUTHORIZATION, message, "", hint);
        return final_message::say(&mut client, &error.encode()).await;
    }
    let mut exchange = Exchange::new(&mut client, Side::Frontend, rest);
    let mut out = Vec::new();
    write::authentication_ok(&mut out);
    let version = concat!(env!("CARGO_PKG_VERSION"), "/sempre");
    for (name, value) in [
        ("server_version", version),
        ("server_encoding", "UTF8"),
        ("client_encoding", "UTF8"),
        ("standard_conforming_strings", "on"),
        ("DateStyle", "ISO"),
        ("TimeZone", "UTC"),
        ("is_superuser", "on"),
    ] {
        write::parameter_status(&mut out, name.as_bytes(), value.as_bytes());
    }
    write::backend_key_data(&mut out, 0, &[0; 4]);
    write::ready_for_query(&mut out, TransactionStatus::Idle);
    let mut skipping = false;
    loop {
        if exchange.send(&out).await.is_err() {
            return;
        }
        out.clear();
        let Ok(received) = exchange.receive().await else { return };
        match received.tag {
            b'X' => return,
            b'S' => {
                skipping = false;
                write::ready_for_query(&mut out, TransactionStatus::Idle);
            }
            _ if skipping => {}
            b'Q' => {
                let text = received.body.split(|byte| *byte == 0).next().unwrap_or_default();
                answer(proxy, &String::from_utf8_lossy(text), &mut out).await;
                write::ready_for_query(&mut out, TransactionStatus::Idle);
            }
            b'P' | b'B' | b'D' | b'E' | b'C' | b'H' | b'F' => {
                skipping = received.tag != b'F';
                let message = "the admin database accepts simple queries only";
                let error = ErrorResponse::error(sqlstate::FEATURE_NOT_SUPPORTED, message, "", "");
                out.extend_from_slice(&error.encode());
                if received.tag == b'F' {
                    write::ready_for_query(&mut out, TransactionStatus::Idle);
                }
            }
            tag => {
                let error = violation(format!("invalid frontend message type {tag}"));
                // A write error is ignored, because the connection ends here.
                let _ = exchange.send(&error.encode()).await;
                return;
            }
        }
    }
}

/// Authenticates the client, and returns its remaining input. `may`: the user is an admin user.
async fn authenticate(
    client: &mut Stream,
    proxy: &Proxy,
    startup: &StartupMessage,
    may: bool,
) -> Result<Vec<u8>, SessionEnd> {
    // A server authenticates all other users, including nonexistent ones and those without a
    // password. The router responds sooner than a server, which would reveal which users exist.
    let startup = &startup.for_database(MAINTENANCE);
    if may
        && has_plain_rule(proxy, startup).await
        && let Some(credentials) = &proxy.settings.credentials
        && let Ok(Some(stored)) =
            credentials.verifier(&String::from_utf8_lossy(startup.user())).await
    {
        let asked =
            if md5::is_stored(&stored.verifier) { AuthMethod::Md5 } else { AuthMethod::Scram };
        if let Some((_, rest)) = prove(client, proxy, startup, asked).await? {
            return Ok(rest);
        }
    }
    let pool = proxy.pools.key(startup);
    let (logged_in, _, rest) = log_in_first(client, proxy, startup, &pool).await?;
    close_gracefully(logged_in.link);
    Ok(rest)
}

/// Whether `pg_hba.conf` admits the client by its password. If no server can report its rules, only
/// a client on this machine is admitted.
async fn has_plain_rule(proxy: &Proxy, startup: &StartupMessage) -> bool {
    let applicant = startup.applicant();
    let Some(address) = startup.origin.address.filter(|address| !address.ip().is_loopback()) else {
        return true;
    };
    let table = proxy.shared.table.borrow().clone();
    let standbys = table.standbys.iter().map(|standby| &standby.target);
    let Some(target) = table.primary.iter().chain(standbys).next() else { return false };
    match proxy.shared.access.latest(&target.member, applicant.login.as_ref()).await {
        Ok(Some(access)) => {
            applicant.rule(&access.rules, address.ip()).await.is_ok_and(Rule::is_plain)
        }
        report => report.is_ok(),
    }
}

/// Runs the statements of a query up to the first error.
async fn answer(proxy: &Proxy, text: &str, out: &mut Vec<u8>) {
    let statements: Vec<_> = text.split(';').map(str::trim).filter(|s| !s.is_empty()).collect();
    if statements.is_empty() {
        write::empty_query_response(out);
    }
    for statement in statements {
        let words: Vec<_> = statement.split_ascii_whitespace().collect();
        let (verb, rest) = words.split_first().map_or(("", &[][..]), |(verb, rest)| (*verb, rest));
        let answered = match (verb.to_ascii_lowercase().as_str(), rest) {
            ("show", [what]) => show::show(proxy, &what.to_ascii_lowercase()),
            // Drivers send SET when they connect.
            ("set", _) => Some(Answer::Done("SET")),
            (verb, [] | [_]) => control::run(proxy, verb, rest.first().copied()).await,
            _ => None,
        };
        match answered {
            Some(Answer::Done(tag)) => write::command_complete(out, tag),
            Some(Answer::Noted(notice, tag)) => {
                out.extend_from_slice(&notice.encode());
                write::command_complete(out, tag);
            }
            Some(Answer::Failed(error)) => {
                out.extend_from_slice(&error.encode());
                return;
            }
            Some(Answer::Rows { columns, rows }) => {
                let columns: Vec<_> =
                    columns.iter().map(|name| (*name, show::type_of(name))).collect();
                write::typed_row_description(out, &columns);
                for row in rows {
                    let values = row.iter().map(|value| value.as_deref().map(str::as_bytes));
                    write::data_row(out, values);
                }
                write::command_complete(out, "SHOW");
            }
            None => {
                let message = format!("there is no command \"{statement}\" in the admin database");
                let hint = "SHOW HELP lists the available commands.";
                let error = ErrorResponse::error("42601", message, "", hint);
                out.extend_from_slice(&error.encode());
                return;
            }
        }
    }
}
