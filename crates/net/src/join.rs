//! The unauthenticated call of a joining node, which has no certificate yet.

use crate::{
    connect::{Target, connect},
    rpc::{RpcError, answer, chain, request},
    tls,
};
use bytes::Bytes;
use rustls::pki_types::ServerName;
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

/// The TCP connect timeout. Joining is not urgent, and the node may be far away.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The call of a joining node failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum UnauthenticatedCallError {
    /// The member responded with an error.
    #[error("{address} answered: {error}")]
    Answered {
        /// The address that was called.
        address: String,
        /// The error in the response.
        error: RpcError,
    },
    /// The member belongs to another cluster than the token.
    #[error("cannot call {address}: {why}")]
    OtherCluster {
        /// The address that was called.
        address: String,
        /// The error of the handshake.
        why: String,
    },
    /// The member is unreachable.
    #[error("cannot call {address}: {why}")]
    Unreachable {
        /// The address that was called.
        address: String,
        /// What went wrong.
        why: String,
    },
}

/// Calls the member at `address` without a client certificate. The request is sent only after the
/// member has proved that it belongs to the cluster whose CA has this fingerprint.
pub async fn call_unauthenticated(
    address: (&str, u16),
    expected_ca_fingerprint: &str,
    method: &str,
    body: Bytes,
    timeout: Duration,
) -> Result<Bytes, UnauthenticatedCallError> {
    let has_other_ca = Arc::new(AtomicBool::new(false));
    let flag = has_other_ca.clone();
    let tls =
        tls::join_config(expected_ca_fingerprint, move || flag.store(true, Ordering::Relaxed));
    call(address, tls, method, body, timeout).await.map_err(|error| match error {
        UnauthenticatedCallError::Unreachable { address, why }
            if has_other_ca.load(Ordering::Relaxed) =>
        {
            UnauthenticatedCallError::OtherCluster { address, why }
        }
        error => error,
    })
}

/// Like [`call_unauthenticated`], to a member whose CA may have been replaced. Any server can read
/// the request and answer it, so the answer must prove its own origin.
pub async fn call_unverified(
    address: (&str, u16),
    method: &str,
    body: Bytes,
    timeout: Duration,
) -> Result<Bytes, UnauthenticatedCallError> {
    call(address, tls::unverified_config(), method, body, timeout).await
}

async fn call(
    address: (&str, u16),
    tls: Result<rustls::ClientConfig, rustls::Error>,
    method: &str,
    body: Bytes,
    timeout: Duration,
) -> Result<Bytes, UnauthenticatedCallError> {
    let shown = format!("{}:{}", address.0, address.1);
    let unreachable =
        |why: String| UnauthenticatedCallError::Unreachable { address: shown.clone(), why };
    let answered = |error| UnauthenticatedCallError::Answered { address: shown.clone(), error };
    let tls = tls.map_err(|e| unreachable(e.to_string()))?;
    // The name is not verified: a joining node knows the cluster, but not its members.
    let name =
        ServerName::try_from("member.sempre.internal").map_err(|e| unreachable(e.to_string()))?;
    let target = Target { host: address.0.to_owned(), port: address.1, from: None, name };
    let attempt = async {
        let connection =
            connect(&target, Arc::new(tls), CONNECT_TIMEOUT, None).await.map_err(unreachable)?;
        let request = request(method, body).map_err(answered)?;
        let said = |why| unreachable(connection.ended().unwrap_or(why));
        match connection.sender().send_request(request).await {
            Ok(response) => answer(response).await.map_err(said)?.map_err(answered),
            Err(e) => Err(said(chain(&e))),
        }
    };
    match tokio::time::timeout(timeout, attempt).await {
        Ok(outcome) => outcome,
        Err(_) => Err(unreachable(format!("no answer within {} ms", timeout.as_millis()))),
    }
}
