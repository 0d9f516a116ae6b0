//! The two PostgreSQL frontends: [`PassThrough`], and the proxy that [`ProxySettings`] describes.

use crate::{Proxy, ProxySettings, final_message, pass_through, serve, warm_up::WarmUpRuns};
use futures_util::future::BoxFuture;
use sempre_model::MemberId;
use sempre_route::{
    Frontend, Handler, Mode, PoolInfo, Port, PortInfo, ReloadableSettings, clients::Listing,
    final_message::RouteFailure, stream::Stream,
};
use std::sync::Arc;
use tokio::{sync::watch, task::JoinSet};

/// The frontend that relays bytes unchanged. A session ends with its server connection, and TLS is
/// between client and server.
#[derive(Clone, Copy, Debug, Default)]
pub struct PassThrough;

struct PassThroughHandler(Arc<Port>);

/// The name that libpq expects.
fn socket_name(port: u16) -> String {
    format!(".s.PGSQL.{port}")
}

impl Frontend for PassThrough {
    fn socket_name(&self, port: u16) -> String {
        socket_name(port)
    }

    fn start(&self, port: Arc<Port>, _: &mut JoinSet<()>) -> Arc<dyn Handler> {
        Arc::new(PassThroughHandler(port))
    }
}

impl Handler for PassThroughHandler {
    fn serve<'a>(&'a self, client: Stream, listing: &'a Listing) -> BoxFuture<'a, ()> {
        Box::pin(pass_through::run(client, None, listing, &self.0))
    }

    fn encode_refusal(&self, failure: RouteFailure) -> Vec<u8> {
        final_message::fatal(failure).encode()
    }
}

impl Frontend for ProxySettings {
    fn socket_name(&self, port: u16) -> String {
        socket_name(port)
    }

    fn start(&self, port: Arc<Port>, tasks: &mut JoinSet<()>) -> Arc<dyn Handler> {
        let proxy = Arc::new(Proxy::new(port, self.clone()));
        for pools in proxy.all_pools() {
            tasks.spawn(pools.clone().keep());
            tasks.spawn(pools.clone().watch_servers());
        }
        tasks.spawn(WarmUpRuns::keep(proxy.clone()));
        proxy
    }
}

impl Handler for Proxy {
    fn serve<'a>(&'a self, client: Stream, listing: &'a Listing) -> BoxFuture<'a, ()> {
        Box::pin(serve::run(client, listing, self))
    }

    fn encode_refusal(&self, failure: RouteFailure) -> Vec<u8> {
        final_message::fatal(failure).encode()
    }

    fn close_stale_connections(&self) {
        self.all_pools().for_each(|pools| pools.close_stale());
    }

    fn reload(&self, settings: &ReloadableSettings) {
        let new =
            ReloadableSettings { pool: settings.pool.on(self.shared.mode), ..settings.clone() };
        self.current.send_modify(|current| current.take(&new));
        self.all_pools().for_each(|pools| pools.adjust());
        self.pools.clear_login_cache();
    }

    fn pools(&self) -> Vec<PoolInfo> {
        self.infos()
    }

    fn port_info(&self) -> Option<PortInfo> {
        Some(self.port())
    }

    fn warmed(&self) -> Option<watch::Receiver<Option<MemberId>>> {
        (self.shared.mode == Mode::ReadWrite).then(|| self.warm_ups.done())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn socket_has_the_name_that_libpq_expects() {
        assert_eq!(PassThrough.socket_name(6432), ".s.PGSQL.6432");
        assert_eq!(ProxySettings::default().socket_name(6432), ".s.PGSQL.6432");
    }
}
