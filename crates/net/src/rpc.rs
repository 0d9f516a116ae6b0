//! The RPC wire format. A call is `POST /<method>` with a binary body. In an error response, the
//! HTTP status is the kind of error and the body is its text.

use async_trait::async_trait;
use bytes::Bytes;
use http::StatusCode;
use http_body_util::{BodyExt, Full, LengthLimitError, Limited, combinators::UnsyncBoxBody};
use hyper::body::Incoming;
use sempre_model::{
    MemberId,
    codes::{ActionError, Code},
    legacy::codes::split_refusal,
};
use std::{io, net::SocketAddr, sync::Arc};

/// The largest request or response body, in bytes. Raft snapshots, the largest, are far smaller.
pub const BODY_MAX: usize = 16 * 1024 * 1024;
/// The only method that an unauthenticated client may call by default.
pub const METHOD_JOIN: &str = "join";
/// Longest method name.
const METHOD_MAX: usize = 64;

/// The origin of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Caller {
    /// A member, authenticated by its certificate.
    Member(MemberId),
    /// A client without a certificate, at this address.
    Unauthenticated(SocketAddr),
}

/// The header that carries [`Origin::claim`].
pub(crate) const CLAIM: &str = "sempre-claim";

/// The details that tell apart two machines with the same member's certificate.
#[derive(Clone, Debug)]
pub struct Origin {
    /// The source address of the connection.
    pub address: SocketAddr,
    /// The caller's description of itself: see [`crate::Identity::set_claim`].
    pub claim: Option<Vec<u8>>,
}

/// Handles calls. A call runs to completion even if its caller disconnects, so a handler is never
/// interrupted. A call may arrive twice.
#[async_trait]
pub trait Handler: Send + Sync + 'static {
    /// Answers one call.
    async fn handle(&self, from: Caller, method: &str, body: Bytes) -> Result<Bytes, RpcError>;

    /// Like [`Handler::handle`], for a handler that checks the origin of a call.
    async fn handle_from(
        &self,
        from: Caller,
        _origin: Origin,
        method: &str,
        body: Bytes,
    ) -> Result<Bytes, RpcError> {
        self.handle(from, method, body).await
    }

    /// Whether a certificate of the cluster suffices for this method, even if it names no member.
    fn allows_former_members(&self, _method: &str) -> bool {
        false
    }

    /// The handler for requests below [`STREAMED`] on one member connection, if they are supported.
    fn streamed(&self) -> Option<Arc<dyn Streamed>> {
        None
    }

    /// Whether a client without a certificate may call this method. If not, the call is refused
    /// before it reaches [`Handler::handle`].
    fn allows_unauthenticated(&self, method: &str) -> bool {
        method == METHOD_JOIN
    }
}

/// The path prefix of streamed requests, whose request and response bodies may have any length.
pub const STREAMED: &str = "repository/";

/// The body of a streamed response.
pub type StreamedBody = UnsyncBoxBody<Bytes, io::Error>;

/// Serves the streamed requests of one connection, and is dropped with it. A request that its
/// caller cancels is dropped immediately.
#[async_trait]
pub trait Streamed: Send + Sync + 'static {
    /// Serves one request.
    ///
    /// A caller without a certificate has no name. Any status but 403 counts as its authentication.
    async fn serve(
        &self,
        from: Option<&MemberId>,
        request: http::Request<Incoming>,
    ) -> http::Response<StreamedBody>;
}

/// An error response. It implies that the network path works.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RpcError {
    /// The peer does not know the method, and may run another version.
    #[error("unknown method: {0}")]
    UnknownMethod(String),
    /// The caller is not authorized.
    #[error("refused: {0}")]
    Refused(String),
    /// The peer has refused a valid request of an operator.
    #[error("refused: {why} ({code})")]
    Coded {
        /// The error code.
        code: Code,
        /// The cause.
        why: String,
    },
    /// The request is invalid.
    #[error("bad request: {0}")]
    BadRequest(String),
    /// The request or response is larger than [`BODY_MAX`].
    #[error("too large: {0}")]
    TooLarge(String),
    /// Too many calls are in progress; try again later.
    #[error("busy: {0}")]
    Busy(String),
    /// The operation failed.
    #[error("failed: {0}")]
    Failed(String),
}

impl From<ActionError> for RpcError {
    fn from(error: ActionError) -> Self {
        Self::Coded { code: error.code, why: error.why }
    }
}

impl RpcError {
    /// The code and the cause, if the error is a refusal.
    pub fn refusal(&self) -> Option<(Code, &str)> {
        match self {
            RpcError::Refused(why) => Some((sempre_model::codes::REFUSED, why)),
            RpcError::Coded { code, why } => Some((*code, why)),
            _ => None,
        }
    }

    /// The HTTP status and the text of the error.
    pub(crate) fn into_parts(self) -> (StatusCode, String) {
        match self {
            RpcError::UnknownMethod(text) => (StatusCode::NOT_FOUND, text),
            RpcError::Refused(text) => (StatusCode::FORBIDDEN, text),
            RpcError::Coded { code, why } => (StatusCode::FORBIDDEN, format!("{why} ({code})")),
            RpcError::BadRequest(text) => (StatusCode::BAD_REQUEST, text),
            RpcError::TooLarge(text) => (StatusCode::PAYLOAD_TOO_LARGE, text),
            RpcError::Busy(text) => (StatusCode::SERVICE_UNAVAILABLE, text),
            RpcError::Failed(text) => (StatusCode::INTERNAL_SERVER_ERROR, text),
        }
    }

    fn from_parts(status: StatusCode, text: String) -> Self {
        match status {
            StatusCode::NOT_FOUND => RpcError::UnknownMethod(text),
            StatusCode::FORBIDDEN => match split_refusal(&text) {
                Some((why, code)) => RpcError::Coded { code, why: why.to_owned() },
                None => RpcError::Refused(text),
            },
            StatusCode::BAD_REQUEST => RpcError::BadRequest(text),
            StatusCode::PAYLOAD_TOO_LARGE => RpcError::TooLarge(text),
            StatusCode::SERVICE_UNAVAILABLE => RpcError::Busy(text),
            StatusCode::INTERNAL_SERVER_ERROR => RpcError::Failed(text),
            other => RpcError::Failed(format!("status {other}: {text}")),
        }
    }
}

/// Whether this is a valid method name. The name becomes part of a URI.
pub(crate) fn is_method(method: &str) -> bool {
    (1..=METHOD_MAX).contains(&method.len())
        && method
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'-' | b'.' | b'/'))
}

/// Builds the HTTP request. The host in its URI is a placeholder; the certificate identifies the
/// peer.
pub(crate) fn request(method: &str, body: Bytes) -> Result<http::Request<Full<Bytes>>, RpcError> {
    if !is_method(method) {
        return Err(RpcError::BadRequest(format!("`{method}` is not a valid method name")));
    }
    if body.len() > BODY_MAX {
        let text = format!("a request of {} bytes; the limit is {BODY_MAX}", body.len());
        return Err(RpcError::TooLarge(text));
    }
    http::Request::post(format!("https://member/{method}"))
        .body(Full::new(body))
        .map_err(|e| RpcError::BadRequest(e.to_string()))
}

/// Why a body could not be read.
pub(crate) enum BodyError {
    /// Larger than allowed.
    TooLarge,
    /// The connection failed.
    Broken(String),
}

/// Reads a whole body of at most `max` bytes.
pub(crate) async fn collect(body: Incoming, max: usize) -> Result<Bytes, BodyError> {
    use hyper::body::Body;
    if body.size_hint().lower() > max as u64 {
        return Err(BodyError::TooLarge);
    }
    match Limited::new(body, max).collect().await {
        Ok(collected) => Ok(collected.to_bytes()),
        Err(e) if e.is::<LengthLimitError>() => Err(BodyError::TooLarge),
        Err(e) => Err(BodyError::Broken(chain(e.as_ref()))),
    }
}

/// Reads an HTTP response. The outer error means that no complete response arrived.
pub(crate) async fn answer(
    response: http::Response<Incoming>,
) -> Result<Result<Bytes, RpcError>, String> {
    let (head, body) = response.into_parts();
    match collect(body, BODY_MAX).await {
        Ok(bytes) if head.status == StatusCode::OK => Ok(Ok(bytes)),
        Ok(bytes) => {
            let text = String::from_utf8_lossy(&bytes).into_owned();
            Ok(Err(RpcError::from_parts(head.status, text)))
        }
        Err(BodyError::TooLarge) => {
            Ok(Err(RpcError::TooLarge(format!("a response of more than {BODY_MAX} bytes"))))
        }
        Err(BodyError::Broken(why)) => Err(why),
    }
}

/// Formats an error and its sources on one line. HTTP libraries nest the real cause, such as a TLS
/// alert or a reset, deep in the chain.
pub(crate) fn chain(error: &(dyn std::error::Error + 'static)) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(deeper) = source {
        let deeper_text = deeper.to_string();
        if !text.contains(&deeper_text) {
            text = format!("{text}: {deeper_text}");
        }
        source = deeper.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use sempre_model::codes::TOKEN_USED;

    #[test]
    fn refusal_with_a_code_has_the_wire_format_of_earlier_releases() {
        let error = RpcError::from(TOKEN_USED.error("no member was added", "b has used it"));
        let (status, text) = error.clone().into_parts();
        assert_eq!((status, &*text), (StatusCode::FORBIDDEN, "b has used it (SEMPRE-0041)"));
        assert_eq!(RpcError::from_parts(status, text), error);
    }
}
