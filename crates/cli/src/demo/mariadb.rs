//! The same for MariaDB and MySQL.

use super::role::{Login, NAME};
use crate::{fail::Fail, route_style::Sessions};
use sempre_agent::Config;
use sempre_model::Engine;
use sempre_mysql::{ADMIN, Error, Session};
use sempre_net::{Identity, https_client, https_server};
use sempre_route::{ClientTls, MySqlSettings, ServerTls};
use std::{net::SocketAddr, sync::Arc, time::Duration};
use tokio::{net::TcpStream, time::Instant};

/// Between two attempts to get through.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Makes the user and its database, through the member's private socket.
pub async fn make(config: &Config, admin: &str, login: &Login) -> Result<(), Fail> {
    let (reader, password) = login.reader();
    let make = async {
        let make = if login.engine == Engine::Mysql { "mysql" } else { "mariadb" };
        let socket = config.dir.join(format!("run/{make}.sock"));
        let mut session = Session::connect(&socket, ADMIN, admin).await?;
        session
            .run([
                format!("CREATE DATABASE {NAME}"),
                format!("CREATE USER {NAME}@'%' IDENTIFIED BY '{}'", login.password),
                format!("GRANT ALL ON {NAME}.* TO {NAME}@'%'"),
                format!("CREATE USER {reader}@'%' IDENTIFIED BY '{password}'"),
                format!("GRANT SELECT ON mysql.user TO {reader}@'%'"),
            ])
            .await
    };
    make.await.map_err(|e: Error| Fail::new("the demo's user was not made", e.to_string(), ""))
}

/// How sessions are carried. MySQL's users say their passwords over TLS only, and routing learns them
/// from that.
pub fn sessions(login: &Login) -> Result<Sessions, Fail> {
    let Some(identity) = &login.identity else {
        return Ok(Sessions::carried(login.engine, Some(login.reader())));
    };
    let failed = |why: String| Fail::new("routing has no TLS", why, "");
    let mut config =
        https_server(identity.clone(), None).map_err(|error| failed(error.to_string()))?;
    config.alpn_protocols.clear();
    let settings = MySqlSettings {
        client_tls: Some(ClientTls { config: Arc::new(config), always: true, required: false }),
        server_tls: ServerTls::AsClient(trust(identity).map_err(failed)?),
        ..MySqlSettings::default()
    };
    Ok(Sessions::MySql { reader: None, settings })
}

/// Only members are talked to.
fn trust(identity: &Identity) -> Result<Arc<rustls::ClientConfig>, String> {
    let mut config = https_client(Some(identity.ca_pem()), None).map_err(|e| e.to_string())?;
    config.alpn_protocols.clear();
    Ok(Arc::new(config))
}

/// Waits until a client gets through to this address; or why it does not.
pub async fn reach(login: &Login, address: SocketAddr, within: Duration) -> Result<(), String> {
    let until = Instant::now() + within;
    let tls = login.identity.as_ref().map(|identity| trust(identity)).transpose()?;
    loop {
        let reach = async {
            let stream = TcpStream::connect(address).await;
            let stream = stream.map_err(|e| Error::Connection(e.to_string()))?;
            Session::over(stream, tls.clone(), NAME, &login.password).await?.run(["SELECT 1"]).await
        };
        match reach.await {
            Ok(()) => return Ok(()),
            Err(error) if Instant::now() > until => return Err(error.to_string()),
            // On a standby the user may not be there yet.
            Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
        }
    }
}
