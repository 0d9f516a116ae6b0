//! Certificates, and router and client setups with and without TLS.

use rustls::pki_types::CertificateDer;
use sempre_proxy_postgres::{ALPN, ProxySettings};
use sempre_route::{ClientTls, ServerTls};
use std::{net::SocketAddr, sync::Arc};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};
use tokio_rustls::TlsConnector;

pub use sempre_test_support::tls::*;

/// A client connection, with or without TLS.
pub trait Wire: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Wire for T {}

/// Router settings with or without TLS on both sides, and the matching connector for [`dial`].
pub fn settings(encrypted: bool) -> (ProxySettings, Option<TlsConnector>) {
    if !encrypted {
        return (ProxySettings::default(), None);
    }
    let (offered, certificate) = offered();
    let settings = ProxySettings {
        client_tls: Some(ClientTls { always: true, required: true, ..offered }),
        server_tls: as_client(),
        ..ProxySettings::default()
    };
    let mut trusting = trusting([&certificate]);
    trusting.alpn_protocols = vec![ALPN.to_vec()];
    (settings, Some(Arc::new(trusting).into()))
}

/// Connects, with direct TLS as in PostgreSQL 17 if a connector is given.
pub async fn dial(address: SocketAddr, tls: Option<&TlsConnector>) -> Box<dyn Wire> {
    let tcp = TcpStream::connect(address).await.unwrap();
    tcp.set_nodelay(true).unwrap();
    match tls {
        None => Box::new(tcp),
        Some(tls) => Box::new(tls.connect(NAME.try_into().unwrap(), tcp).await.unwrap()),
    }
}

/// Like [`served`], for PostgreSQL clients, which may also connect without TLS.
pub fn offered() -> (ClientTls, CertificateDer<'static>) {
    let (mut config, certificate) = served();
    config.alpn_protocols = vec![ALPN.to_vec()];
    (ClientTls { config: Arc::new(config), always: false, required: false }, certificate)
}

/// Uses TLS to these servers for clients that use TLS.
pub fn as_client() -> ServerTls {
    ServerTls::AsClient(Arc::new(trusting([of_servers().cert.der()])))
}
