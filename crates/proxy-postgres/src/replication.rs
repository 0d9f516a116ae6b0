//! Replication connections that use the router's TLS or its Unix-domain socket. They log in like
//! sessions, and are then relayed unchanged. They are never migrated, because a stream belongs to
//! one server.

use crate::{
    Proxy, login::log_in_first, server_connection::LoggedIn, session::SessionEnd,
    startup::StartupMessage,
};
use sempre_route::{clients::Listing, stats::count, stream::Stream};
use sempre_wire::pg::{TransactionStatus, write};
use tokio::io::{AsyncWriteExt, copy_bidirectional};

/// Serves the client until either side closes or the connection is cut. An error means that the
/// login failed.
pub(crate) async fn run(
    client: &mut Stream,
    proxy: &Proxy,
    startup: &StartupMessage,
    listing: &Listing,
) -> Result<(), SessionEnd> {
    let pool = proxy.pools.key(startup);
    let (logged_in, _, said) = log_in_first(client, proxy, startup, &pool).await?;
    let LoggedIn { mut link, parameters, notices, .. } = logged_in;
    listing.set_blocker(Some(sempre_model::sessions::MigrationBlocker::new(
        "it is a replication connection",
        "let its client reconnect",
    )));
    listing.set_backend(Some(link.backend()));
    let mut welcome = Vec::new();
    write::authentication_ok(&mut welcome);
    welcome.extend_from_slice(&notices);
    for (name, value) in parameters {
        write::parameter_status(&mut welcome, &name, &value);
    }
    write::backend_key_data(&mut welcome, link.process, &link.key);
    write::ready_for_query(&mut welcome, TransactionStatus::Idle);
    welcome.append(&mut link.kept);
    let pass = async {
        client.write_all(&welcome).await?;
        link.stream.write_all(&said).await?;
        copy_bidirectional(client, &mut link.stream).await
    };
    if link.ticket.cut.during(pass).await.is_none() {
        count(&proxy.shared.counters.cut);
    }
    Ok(())
}
