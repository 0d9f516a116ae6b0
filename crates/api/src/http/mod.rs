//! The REST server (HTTP/1.1): Patroni's endpoints, for existing load balancers, exporters and
//! operators, and sempre's own under `/v1/`.
//!
//! The route table gives each route an access rule. Write requests need a token with a sufficient
//! role, and TLS if they come from another host ([`Transport`]). Every limit is a named constant.
//! A malformed request, slow client or large body costs at most one connection.

mod actions;
mod auth;
mod gateway;
mod health;
mod metrics;
#[cfg(test)]
mod openapi;
mod patroni;
mod patroni_config;
mod permit;
mod requests;
mod response;
mod restart;
mod routes;
mod rule;
mod server;
mod transport;
mod v1;
mod wait;

pub use gateway::{Connection, Gateway};
pub use metrics::serve_metrics;
pub use permit::Permit;
pub use response::{Handled, error as error_response, read_request};
pub use routes::ROUTES;
pub use server::{ApiError, ApiServer, serve_with_pages};
pub use transport::{Clear, Transport};

use crate::codes;
use axum::{Extension, response::Response};
use routes::router;
use std::{sync::Arc, time::Duration};

/// The maximum size of a request body. It allows a configuration with thousands of lines.
pub const BODY_MAX: usize = 1 << 20;
/// The timeout for receiving a request body.
pub const BODY_TIME: Duration = Duration::from_secs(10);
/// The timeout of a request, unless it waits for a change of primary or a restart.
pub const REQUEST_TIME: Duration = Duration::from_secs(90);
/// The maximum duration of a long poll, so that intermediate proxies do not close it.
pub const POLL_MAX: Duration = Duration::from_secs(30);
/// The maximum number of concurrent long polls. It leaves connections free for health checks.
pub const POLLS_MAX: usize = 256;
/// The maximum number of concurrent actions. An operator normally has one or two in progress.
pub const ACTIONS_MAX: usize = 16;

/// Extracts the permit that the rule of the route gave the request.
pub(crate) type Context = Extension<Arc<Permit>>;

async fn not_found(uri: http::Uri) -> Response {
    response::error(&codes::NO_SUCH_PAGE.error(shown_path(&uri), "the endpoint does not exist"))
}

async fn wrong_method(uri: http::Uri, method: http::Method) -> Response {
    let what = format!("{method} {}", shown_path(&uri));
    response::error(&codes::WRONG_METHOD.error(what, "the endpoint does not support this method"))
}

/// The path, truncated for use in a message.
fn shown_path(uri: &http::Uri) -> String {
    uri.path().chars().take(100).collect()
}
