//! The list of clients that are connected to routed ports.

use sempre_model::MemberId;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use utoipa::ToSchema;

/// The path of the list, on a member and on the metrics address of a standalone router.
pub const CLIENTS_PATH: &str = "/v1/route/clients";

/// A client of a routed port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClientView {
    /// `read_write` or `read_only`.
    pub port: String,
    /// The client's address. It is null for a Unix-domain socket.
    #[schema(value_type = Option<String>)]
    pub address: Option<SocketAddr>,
    /// The load balancer that reported the address.
    #[schema(value_type = Option<String>)]
    pub load_balancer: Option<SocketAddr>,
    /// The time at which the client connected.
    pub connected_unix_ms: u64,
    /// The user name. It is empty if the router has not seen the login.
    pub user: String,
    /// The database named at login.
    pub database: String,
    /// The member whose database the client is connected to, if any.
    pub backend_member: Option<MemberId>,
    /// The process ID or connection ID on that server, if the router has seen it.
    pub backend_id: Option<u32>,
    /// The router's end of the server connection. It is null for a Unix-domain socket.
    #[schema(value_type = Option<String>)]
    pub backend_source: Option<SocketAddr>,
    /// Why a switchover would end the session. Null if the router knows no reason.
    pub blocker: Option<sempre_model::sessions::MigrationBlocker>,
}

/// The clients of one member's routed ports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Clients {
    /// The responding member. It is null for a standalone router.
    pub member: Option<MemberId>,
    /// The clients of each port, oldest first.
    pub clients: Vec<ClientView>,
}
