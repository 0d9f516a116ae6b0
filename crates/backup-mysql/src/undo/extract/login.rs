//! Logs in to the primary with the restore account, from any member's host.

use crate::{MysqlServer, Primary};
use sempre_backup_jobs::{Error, Result};
use sempre_model::{Member, MemberKind, Path, member::Ports};
use sempre_mysql::{RESTORE_ACCOUNT, RESTORE_ACCOUNT_CALL, Session};
use sempre_net::{Identity, Peers};
use std::{sync::Arc, time::Duration};

/// The time limit for the primary's agent to set the password.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Gives the account a new password, and logs in with it.
pub(super) async fn log_in(server: &MysqlServer) -> Result<Session> {
    // The suffix satisfies the server's rules for passwords.
    let password = format!("{:030x}Aa1!", rand::random::<u128>() >> 8);
    let mut session = match &server.primary {
        Some(primary) => {
            ask_primary(server, primary, &password).await?;
            server.connect_remote(primary, RESTORE_ACCOUNT, &password).await?
        }
        None => {
            let mut agent = server.connect_local().await?;
            agent.prepare_restore_account(&password, false).await.map_err(Error::engine)?;
            agent.close().await;
            let socket = server.socket();
            Session::connect(&socket, RESTORE_ACCOUNT, &password).await.map_err(Error::engine)?
        }
    };
    session.set_up().await.map_err(Error::engine)?;
    Ok(session)
}

async fn ask_primary(server: &MysqlServer, primary: &Primary, password: &str) -> Result<()> {
    let identity = Arc::new(Identity::load(&server.layout.tls_dir).map_err(Error::engine)?);
    let peers = Peers::new(server.me.clone(), Vec::new(), identity).map_err(Error::engine)?;
    // A call uses only the name, the addresses and the port.
    peers.set_members([&Member {
        name: primary.name.clone(),
        node: server.node,
        kind: MemberKind::Data,
        paths: primary.hosts.iter().map(|host| Path { host: host.clone() }).collect(),
        ports: Ports { peer: primary.peer_port, ..Ports::default() },
        zone: None,
        tags: Default::default(),
        own_certificate: false,
    }]);
    let call =
        peers.call(&primary.name, RESTORE_ACCOUNT_CALL, password.to_owned().into(), CALL_TIMEOUT);
    call.await.map(drop).map_err(|error| {
        Error::Refused(format!("the primary's agent did not admit the restore: {error}"))
    })
}
