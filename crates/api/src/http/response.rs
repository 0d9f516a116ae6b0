//! Builders for HTTP responses, and parsers for request bodies and query strings.

use super::{BODY_MAX, BODY_TIME};
use crate::codes::{self, ActionError};
use axum::{body::Body, response::IntoResponse};
use http::{StatusCode, header};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

pub(crate) type Response = axum::response::Response;

/// Summary of the errors for requests that were not executed.
pub(crate) const REJECTED: &str = "the request was rejected";

/// The result of a handler that reports its errors as JSON.
pub type Handled = Result<Response, Failure>;

/// An error that a handler returns.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct Failure(#[from] ActionError);

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        error(&self.0)
    }
}

/// A JSON response.
pub(crate) fn json(status: u16, value: &impl Serialize) -> Response {
    match serde_json::to_vec(value) {
        Ok(bytes) => with_type(status, "application/json", bytes),
        Err(why) => {
            error(&codes::INTERNAL.error("could not serialize the response", why.to_string()))
        }
    }
}

/// A plain text response.
pub(crate) fn text(status: u16, text: impl Into<String>) -> Response {
    with_type(status, "text/plain; charset=utf-8", text.into().into_bytes())
}

/// A response in the Prometheus text format.
pub(crate) fn metrics(page: String) -> Response {
    with_type(200, "text/plain; version=0.0.4; charset=utf-8", page.into_bytes())
}

/// A response without a body.
pub(crate) fn code(status: u16) -> Response {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = status_code(status);
    response
}

/// An `{"error": {...}}` response with the HTTP status of the error's code.
pub fn error(error: &ActionError) -> Response {
    let status = error.code.entry().http;
    let mut response = json(status, &serde_json::json!({ "error": error }));
    if status == 401 {
        let value = header::HeaderValue::from_static("Bearer realm=\"sempre\"");
        response.headers_mut().insert(header::WWW_AUTHENTICATE, value);
    }
    response
}

/// A response with the given content type.
pub(crate) fn with_type(status: u16, content_type: &'static str, body: Vec<u8>) -> Response {
    let mut response = Response::new(Body::from(body));
    *response.status_mut() = status_code(status);
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, header::HeaderValue::from_static(content_type));
    // Every response describes the current state and must not be cached.
    headers.insert(header::CACHE_CONTROL, header::HeaderValue::from_static("no-store"));
    response
}

fn status_code(status: u16) -> StatusCode {
    StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
}

/// Parses the body as a `T`. `what` is the summary of the error if it is another JSON value.
pub async fn read_request<T: DeserializeOwned>(what: &str, body: Body) -> Result<T, ActionError> {
    serde_json::from_value(read_json(body).await?)
        .map_err(|why| codes::BAD_REQUEST.error(what, format!("invalid request body: {why}")))
}

/// Parses the body as JSON, regardless of its content type. An empty body is null.
pub(crate) async fn read_json(body: Body) -> Result<Value, ActionError> {
    let limited = Limited::new(body, BODY_MAX).collect();
    let bytes = match tokio::time::timeout(BODY_TIME, limited).await {
        Err(_) => {
            return Err(codes::TIMED_OUT
                .error(REJECTED, "its body did not arrive in time")
                .next("Check the connection and the Content-Length header, then send it again."));
        }
        Ok(Err(why)) if why.downcast_ref::<LengthLimitError>().is_some() => {
            return Err(codes::BODY_TOO_LARGE
                .error(REJECTED, format!("its body is larger than {BODY_MAX} bytes")));
        }
        Ok(Err(why)) => {
            return Err(codes::BAD_REQUEST
                .error("could not read the request body", why.to_string())
                .next("Check the connection and the HTTP framing, then send it again."));
        }
        Ok(Ok(collected)) => collected.to_bytes(),
    };
    if bytes.iter().all(u8::is_ascii_whitespace) {
        return Ok(Value::Null);
    }
    serde_json::from_slice(&bytes).map_err(|why| {
        codes::BAD_REQUEST
            .error("the request body is not valid JSON", why.to_string())
            .next("Correct the JSON syntax at the reported position.")
    })
}

/// The error for a missing or malformed query parameter.
pub(crate) fn bad_parameter(key: &str, expected: &str) -> ActionError {
    codes::BAD_REQUEST
        .error(REJECTED, format!("the query parameter `{key}` is missing or invalid"))
        .next(format!("Set `{key}` to {expected}."))
}

/// The error for a request that exceeds a concurrency limit.
pub(crate) fn overloaded(requests: &str, limit: usize) -> ActionError {
    codes::BUSY
        .error(REJECTED, format!("this member is already handling {limit} {requests}"))
        .next("Retry later, or send the request to another member.")
}

/// The parameters of a query string.
#[derive(Clone, Debug, Default)]
pub(crate) struct Query(pub Vec<(String, String)>);

impl Query {
    /// Parses the query of a URI. As in Patroni, an undecodable query is treated as empty.
    pub fn of(uri: &http::Uri) -> Self {
        let query = axum::extract::Query::try_from_uri(uri);
        Self(query.map(|axum::extract::Query(pairs)| pairs).unwrap_or_default())
    }

    /// The first value of a key.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.0.iter().find(|(name, _)| name == key).map(|(_, value)| value.as_str())
    }

    /// A numeric parameter, or `default` if it is absent.
    pub fn number(&self, key: &str, default: u64) -> Result<u64, ActionError> {
        let Some(text) = self.get(key) else { return Ok(default) };
        text.parse().map_err(|_| bad_parameter(key, "a non-negative integer"))
    }
}
