//! The REST server's checks and limits, for pages that another crate serves on the same port.

use super::{Context, action_permit, auth, v1};
use crate::{Action, ActionError, Backend, BackupRequest};
use http::{HeaderMap, HeaderValue, header};
use std::net::IpAddr;
use tokio::sync::watch;

/// The connection on which a request arrived.
#[derive(Clone, Debug)]
pub struct Connection {
    /// The client's address.
    pub from: IpAddr,
    /// Whether the connection uses TLS.
    pub encrypted: bool,
    /// Whether `[rest] tls` allows write requests, and thus the token, on this connection.
    pub may_write: bool,
    /// Becomes true when the server stops. A response that streams must then end.
    pub stopping: watch::Receiver<bool>,
}

/// Access to the agent, with the validation and the limits of REST requests.
#[derive(Clone)]
pub struct Gateway(pub(super) Context);

impl Gateway {
    /// The agent, for reading its state.
    pub fn backend(&self) -> &dyn Backend {
        &*self.0.backend
    }

    /// Checks that a REST request with this token would be accepted now.
    pub fn check_token(&self, token: &str) -> Result<(), ActionError> {
        let value = HeaderValue::try_from(format!("Bearer {token}")).ok();
        let headers: HeaderMap = value.map(|v| (header::AUTHORIZATION, v)).into_iter().collect();
        auth::check(&self.0, &headers)
    }

    /// Executes an action, and returns a description of its result. The caller has checked the
    /// token.
    pub async fn act(&self, action: Action) -> Result<String, ActionError> {
        v1::do_all(&self.0, vec![action]).await
    }

    /// Executes a backup request. The caller has checked the token, unless the request only lists.
    pub async fn backups(&self, request: BackupRequest) -> Result<serde_json::Value, ActionError> {
        let _permit = action_permit(&self.0)?;
        self.0.backend.backups(request).await
    }
}
