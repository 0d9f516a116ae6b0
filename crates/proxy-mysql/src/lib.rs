//! The MySQL and MariaDB proxy, whose sessions survive a change of primary.
//!
//! Each client has one task and its own server connection. The task forwards commands and responses
//! (`exchange`) and keeps a copy of the session state (`state`, `statements`). When the
//! server is lost, the task resolves the outcome of the in-flight command (`recovery`,
//! `commit_marker`), continues on the next server (`attach`) and runs the interrupted transaction
//! again (`recording`, `replay`). A session that its server ends
//! deliberately is not resumed (`termination`). `docs/engines/mariadb.md` describes what
//! clients see, and the limits.

mod abandoned;
mod accounts;
mod address;
mod admission;
mod attach;
mod auth;
mod autocommit;
mod channel;
mod command;
mod commit_marker;
mod deferred;
mod digest;
mod errors;
mod exchange;
mod generated_keys;
mod handshake;
mod internal_query;
mod kills;
mod login;
mod ndb;
mod precedence;
mod preflight;
mod recording;
mod recovery;
mod replay;
mod rsa_password;
mod secret;
mod server_connection;
mod session;
mod settings;
mod state;
mod statements;
mod termination;

use futures_util::future::BoxFuture;
use sempre_route::{
    Frontend, Handler, Port, clients::Listing, final_message::RouteFailure, stream::Stream,
};
use std::sync::Arc;
use tokio::task::JoinSet;

pub use accounts::QueryAccounts;
pub use settings::{Account, Accounts, MySqlSettings};
pub use state::CodeScope;

/// The state that all sessions of a port share.
pub(crate) struct Proxy {
    pub shared: Arc<Port>,
    pub settings: MySqlSettings,
    kills: kills::Kills,
    headers: Arc<address::Headers>,
    catalogs: state::Catalogs,
    password_cache: rsa_password::PasswordCache,
}

/// Serves one client.
pub(crate) async fn run(client: Stream, listing: &Listing, proxy: &Proxy) {
    let mut closing = proxy.shared.closing.clone();
    // Boxed, so that an idle session does not keep the memory that only its login needs.
    let begun = {
        let begin = Box::pin(login::log_in(client, listing, proxy));
        tokio::select! {
            begun = begin => begun,
            _ = closing.wait_for(|closing| *closing) => return,
        }
    };
    let Some(mut session) = begun else { return };
    let over = tokio::select! {
        over = session.serve() => over,
        _ = closing.wait_for(|closing| *closing) => {
            session::SessionEnd::Failed(errors::shutdown(session.in_doubt))
        }
    };
    Box::pin(session::end(*session, over)).await;
}

impl Frontend for MySqlSettings {
    fn socket_name(&self, port: u16) -> String {
        format!("sempre-{port}.sock")
    }

    fn start(&self, port: Arc<Port>, _: &mut JoinSet<()>) -> Arc<dyn Handler> {
        let (kills, headers, password_cache) = Default::default();
        let catalogs = state::Catalogs::new(self.accounts.clone());
        let settings = self.clone();
        Arc::new(Proxy { shared: port, settings, kills, headers, catalogs, password_cache })
    }
}

impl Handler for Proxy {
    fn serve<'a>(&'a self, client: Stream, listing: &'a Listing) -> BoxFuture<'a, ()> {
        Box::pin(run(client, listing, self))
    }

    fn encode_refusal(&self, failure: RouteFailure) -> Vec<u8> {
        let mut out = Vec::new();
        sempre_wire::my::packet::write(&mut out, &mut 0, &errors::route_failure(&failure).encode());
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn socket_is_named_after_the_port() {
        assert_eq!(MySqlSettings::default().socket_name(6446), "sempre-6446.sock");
    }
}
