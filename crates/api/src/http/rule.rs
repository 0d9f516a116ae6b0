//! The access rule of a route, and the middleware that applies it.

use super::{
    Connection, Gateway, Permit, actions, auth,
    response::{self, Response},
};
use crate::{ActionError, access::secrets};
use axum::{
    Extension,
    body::{Body, to_bytes},
    extract::{Request, State},
    middleware::Next,
    response::IntoResponse,
};
use sempre_model::access::Role;
use std::sync::Arc;

/// Who may use a route. The content of a request can need a higher role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rule {
    /// Every caller.
    Public,
    /// Every caller, or with `restrict_anonymous_reads` every token.
    Read,
    /// A token with this role.
    Token(Role),
    /// A token with this role, and never without TLS from another host.
    Private(Role),
}

/// Refuses the request, or gives its handler a [`Permit`].
pub(super) async fn enforce(
    State((gateway, rule)): State<(Gateway, Rule)>,
    Extension(connection): Extension<Connection>,
    mut request: Request,
    next: Next,
) -> Response {
    let (token, path) = (auth::token(request.headers()), request.uri().path());
    let permit = match rule {
        Rule::Public => Permit { gateway, connection, caller: Err(auth::Anonymous::NoToken) },
        _ => gateway.permit(&connection, token.as_deref()),
    };
    if let Err(error) = check(&permit, rule, &format!("{} {path}", request.method())) {
        let is_text = rule != Rule::Read && !path.starts_with("/v1/") && path != "/config";
        return match is_text {
            true => actions::refusal(error).into_response(),
            false => response::error(&error),
        };
    }
    let permit = Arc::new(permit);
    request.extensions_mut().insert(permit.clone());
    let response = next.run(request).await;
    match rule == Rule::Public || permit.has(Role::Admin) {
        true => response,
        false => without_secrets(&permit, response).await,
    }
}

fn check(permit: &Permit, rule: Rule, request: &str) -> Result<(), ActionError> {
    match rule {
        Rule::Public => Ok(()),
        Rule::Read if permit.may_read() => Ok(()),
        Rule::Read => permit.require(Role::Viewer, request),
        Rule::Token(role) => permit.require(role, request),
        Rule::Private(role) => {
            permit.require_privacy(request)?;
            permit.require(role, request)
        }
    }
}

/// Masks the secrets that warnings, events and errors quote from the database's messages.
async fn without_secrets(permit: &Permit, response: Response) -> Response {
    let state = permit.backend.snapshot().record;
    let all = secrets::quotable(&state);
    if all.is_empty() {
        return response;
    }
    let (mut parts, body) = response.into_parts();
    parts.headers.remove(http::header::CONTENT_LENGTH);
    let bytes = to_bytes(body, usize::MAX).await.unwrap_or_default();
    let text = match serde_json::from_slice(&bytes) {
        Ok(mut value) => {
            secrets::mask_messages(&mut value, &all);
            value.to_string()
        }
        Err(_) => secrets::masked_text(&String::from_utf8_lossy(&bytes), &all),
    };
    Response::from_parts(parts, Body::from(text))
}
