//! The REST server's checks and limits, for pages that another crate serves on the same port.

use super::{ACTIONS_MAX, POLLS_MAX, response::overloaded};
use crate::{ActionError, Backend, BackupRequest};
use std::{net::IpAddr, sync::Arc};
use tokio::sync::{Semaphore, watch};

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

impl Connection {
    /// Whether the connection is encrypted or crosses no network.
    pub fn is_private(&self) -> bool {
        self.encrypted || self.from.to_canonical().is_loopback()
    }
}

/// Access to the agent, with the limits of REST requests. A change needs a [`super::Permit`].
#[derive(Clone)]
pub struct Gateway {
    pub(super) backend: Arc<dyn Backend>,
    pub(super) polls: Arc<Semaphore>,
    pub(super) actions: Arc<Semaphore>,
}

impl Gateway {
    pub(super) fn new(backend: Arc<dyn Backend>) -> Self {
        let [polls, actions] = [POLLS_MAX, ACTIONS_MAX].map(|most| Arc::new(Semaphore::new(most)));
        Self { backend, polls, actions }
    }

    /// The agent, for reading its state.
    pub fn backend(&self) -> &dyn Backend {
        &*self.backend
    }

    /// Lists the backups of one repository, or of all.
    pub async fn list_backups(
        &self,
        repository: Option<String>,
    ) -> Result<serde_json::Value, ActionError> {
        let _slot = self.actions.try_acquire().map_err(|_| overloaded("actions", ACTIONS_MAX))?;
        self.backend.backups(BackupRequest::List { repository }).await
    }
}
