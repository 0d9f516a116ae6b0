//! The peer network: RPC between members over every network path that they share.
//!
//! A member has one address per network (a *network path*) and uses the same peer port on each.
//! Calls use HTTP/2 over TLS 1.3. Both sides prove which member they are with a certificate from
//! the cluster's certificate authority (CA). Addresses prove nothing and may change.
//!
//! - [`Authority`] signs certificates, [`Identity`] is a member's key and certificate, and
//!   [`JoinToken`] authenticates a joining node that has no certificate yet.
//! - [`PeerServer`] answers calls with a [`Handler`].
//! - [`Peers`] calls other members: [`Peers::call`] over any working path, and [`Peers::call_on`]
//!   over one given path (for heartbeats). [`call_unauthenticated`] makes the first call of a joining
//!   node.
//! - [`Link`] sends requests with bodies of any length, such as repository objects, to one member.
//!   [`Streamed`] serves them.
//!
//! Limits: every call must be idempotent, because it may arrive once per path. Certificates cannot
//! be revoked; a removed member is refused by its name and its [`Origin`] instead.

mod authority;
mod certificate_files;
mod connect;
mod database_certificate;
mod delegation;
mod identity;
mod join;
mod link;
mod log_limit;
mod names;
mod path;
mod peers;
mod rpc;
mod server;
mod tls;
mod token;
mod traffic;
mod trust;

pub use authority::{Authority, CA_LIFETIME, CertError, MEMBER_LIFETIME, fingerprint_of_pem};
pub use database_certificate::{DatabaseCertificate, validity};
pub use delegation::common_name;
pub use identity::{CA_FILE, Identity, IdentityError, MEMBER_FILE, create_request};
pub use join::{UnauthenticatedCallError, call_unauthenticated, call_unverified};
pub use link::{Answer, Link, LinkConnection, LinkError};
pub use path::PathState;
pub use peers::{CallError, Peers};
pub use rpc::{
    BODY_MAX, Caller, Handler, METHOD_JOIN, Origin, RpcError, STREAMED, Streamed, StreamedBody,
};
pub use server::{IsMember, PeerServer, ServerError};
pub use tls::{
    TrustError, chain_verifier, client_config, database_client, https_client, https_client_by,
    https_server, https_server_with, install_provider, private_socket_client, provider,
    self_signed, server_for, unverified_client,
};
pub use token::{BadToken, JoinToken, SiteToken, hash_secret};
