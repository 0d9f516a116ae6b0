//! The routing options of a member, from its config file.

use anyhow::{Context, Result};
use sempre_engine::{Driver, RouteOptions, RouteTls, validate};
use sempre_member::config::{Route, RouteStyle};
use sempre_net::{Identity, https_client_of, https_server, server_for};
use sempre_route::Reload;
use std::{path::Path, sync::Arc};

/// Checks the `[route]` table against the engine, and loads the certificates that it names.
pub fn load(
    driver: &dyn Driver,
    route: &Route,
    identity: &Arc<Identity>,
    reload: Arc<dyn Reload>,
) -> Result<RouteOptions> {
    if let Some(why) = validate::unsupported_route(driver, route) {
        return Err(validate::refused(why).into());
    }
    let tls = (route.style != RouteStyle::Pass).then(|| tls(route, identity)).transpose()?;
    Ok(RouteOptions { route: route.clone(), tls, reload: Some(reload) })
}

/// Clients see the administrator's certificate, or else the member's. Both follow their renewals.
fn tls(route: &Route, identity: &Arc<Identity>) -> Result<RouteTls> {
    let own = route.cert_file.as_deref().zip(route.key_file.as_deref());
    let server = match &route.client_ca_file {
        None => https_server(identity.clone(), own)?,
        Some(file) => server_for(identity.clone(), own, &read(file)?)?,
    };
    let database_ca = route.database_ca_file.as_deref().map(read).transpose()?;
    let client = https_client_of(identity.clone(), database_ca.as_deref())?;
    Ok(RouteTls { server, always: own.is_some() || route.require_tls, client })
}

fn read(path: &Path) -> Result<String> {
    sempre_fs_util::read_input(path).with_context(|| format!("cannot read {}", path.display()))
}
