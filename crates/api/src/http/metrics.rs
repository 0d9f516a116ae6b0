//! The HTTP server of a standalone router, which serves only `/metrics` and the client list.

use super::{ApiError, ApiServer, Transport, response, server::serve_router};
use crate::{ClientView, Clients, clients::CLIENTS_PATH, codes};
use axum::{Router, routing::get};
use std::{future::ready, net::SocketAddr};

/// Serves the results of `page` and `clients` over plain HTTP until the [`ApiServer`] is dropped.
/// It must be called within a tokio runtime.
pub fn serve_metrics(
    address: SocketAddr,
    page: impl Fn() -> String + Clone + Send + Sync + 'static,
    clients: impl Fn() -> Vec<ClientView> + Clone + Send + Sync + 'static,
) -> Result<ApiServer, ApiError> {
    let router = Router::new()
        .route("/metrics", get(move || ready(response::metrics(page()))))
        .route(
            CLIENTS_PATH,
            get(move || ready(response::json(200, &Clients { member: None, clients: clients() }))),
        )
        .fallback(not_found);
    serve_router(vec![address], router, Transport::clear(), None)
}

async fn not_found() -> response::Response {
    let error = codes::NO_SUCH_PAGE.error(
        "the endpoint does not exist",
        "a standalone router serves only /metrics and /v1/route/clients",
    );
    response::error(&error.next("Send other requests to a member's REST port."))
}
