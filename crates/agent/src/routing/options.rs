//! The routing options of a member, from its config file.

use anyhow::{Context, Result};
use sempre_engine::{AgentSnapshot, OptionalDriver, RouteOptions, RouteTls, validate};
use sempre_member::config::{Route, RouteStyle};
use sempre_net::{DatabaseCertificate, Identity, database_client, https_server, server_for};
use sempre_route::Reload;
use std::{path::Path, sync::Arc};

/// The sources of the certificates that a router presents and trusts.
pub struct Certificates<'a> {
    pub identity: &'a Arc<Identity>,
    pub database: &'a DatabaseCertificate,
    /// The heartbeats have the fingerprints of the databases' certificates.
    pub snapshot: tokio::sync::watch::Receiver<Arc<AgentSnapshot>>,
}

/// Checks the `[route]` table against the engine, and loads the certificates that it names.
pub fn load(
    driver: OptionalDriver,
    route: &Route,
    certificates: Certificates<'_>,
    reload: Arc<dyn Reload>,
) -> Result<RouteOptions> {
    if let Some(why) = validate::unsupported_route(driver, route) {
        return Err(validate::refused(why).into());
    }
    let tls = (route.style != RouteStyle::Pass).then(|| tls(route, certificates)).transpose()?;
    Ok(RouteOptions { route: route.clone(), tls, reload: Some(reload) })
}

/// Clients see the router's own certificate, or else the database's, or else the member's.
fn tls(route: &Route, certificates: Certificates<'_>) -> Result<RouteTls> {
    let Certificates { identity, database, snapshot } = certificates;
    let own = route.cert_file.as_deref().zip(route.key_file.as_deref());
    let mut server = match &route.client_ca_file {
        None => https_server(identity.clone(), own)?,
        Some(file) => server_for(identity.clone(), own, &read(file)?)?,
    };
    if own.is_none() && !route.require_tls {
        database.prefer_in(&mut server);
    }
    let is_reported = move |fingerprint: &str| {
        let snapshot = snapshot.borrow();
        let reports = snapshot.heard.values().map(|heard| &heard.observation.sessions);
        reports.flat_map(|report| &report.certificates).any(|known| known == fingerprint)
    };
    let database_ca = route.database_ca_file.as_deref().map(read).transpose()?;
    let client = database_client(identity.clone(), database_ca.as_deref(), is_reported)?;
    Ok(RouteTls { server, always: own.is_some() || route.require_tls, client })
}

fn read(path: &Path) -> Result<String> {
    sempre_fs_util::read_input(path).with_context(|| format!("cannot read {}", path.display()))
}
