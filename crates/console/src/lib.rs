//! The web console, which every member serves under `/ui` on its REST port.
//!
//! The member renders each page as HTML. An open page receives the same HTML again as server-sent
//! events, and a small script applies the differences. `maud` escapes every value, and the content
//! security policy forbids inline scripts and styles, and all other origins.
//!
//! The rules are those of REST. A token opens a session, and each request of that session has the
//! token's role.

mod actions;
mod files;
mod listings;
mod live;
mod pages;
mod sessions;
mod view;

use axum::{
    Extension, Router,
    extract::{FromRequestParts, rejection::ExtensionRejection},
    http::{HeaderMap, HeaderValue, header, request::Parts},
    middleware::map_response,
    response::Response,
    routing::{get, post},
};
use sempre_api::http::{Connection, Gateway};
use std::sync::Arc;
use tokio::sync::Semaphore;

pub use live::STREAMS_MAX;

const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; \
    frame-ancestors 'none'";

/// The state that all handlers share.
struct Console {
    gateway: Gateway,
    sessions: sessions::Sessions,
    listings: Arc<listings::Listings>,
    streams: Arc<Semaphore>,
    readers: Arc<Semaphore>,
}

/// The parts of a request that decide what it may see and do.
struct Request {
    console: Arc<Console>,
    connection: Connection,
    headers: HeaderMap,
}

impl FromRequestParts<Arc<Console>> for Request {
    type Rejection = ExtensionRejection;

    async fn from_request_parts(
        parts: &mut Parts,
        console: &Arc<Console>,
    ) -> Result<Self, Self::Rejection> {
        let connection = Extension::<Connection>::from_request_parts(parts, console).await?.0;
        Ok(Self { console: console.clone(), connection, headers: parts.headers.clone() })
    }
}

/// The console's routes, for [`sempre_api::http::serve_with_pages`].
pub fn router(gateway: Gateway) -> Router {
    let console = Console {
        gateway,
        sessions: Default::default(),
        listings: Default::default(),
        readers: Arc::new(Semaphore::new(files::READERS_MAX)),
        streams: Arc::new(Semaphore::new(STREAMS_MAX)),
    };
    Router::new()
        .route("/ui", get(pages::overview))
        .route("/ui/", get(pages::overview))
        .route("/ui/{page}", get(pages::page))
        .route("/ui/assets/{name}", get(pages::asset))
        .route("/ui/dialog/{name}", get(pages::dialog))
        .route("/ui/live/{page}", get(live::stream))
        .route("/ui/files/{repository}/{set}/{snapshot}/{verb}", get(files::serve))
        .route("/ui/login", post(actions::log_in))
        .route("/ui/logout", post(actions::log_out))
        .route("/ui/action", post(actions::act))
        .route_layer(map_response(add_security_headers))
        .with_state(Arc::new(console))
}

async fn add_security_headers(mut response: Response) -> Response {
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::CACHE_CONTROL, "no-store"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}
