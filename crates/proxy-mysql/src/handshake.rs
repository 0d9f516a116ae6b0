//! Client handshake: greeting, optional TLS, and the login packet.

use crate::{
    Account, Proxy,
    channel::Channel,
    errors::{access_denied, not_encrypted, route_failure},
    secret::Secret,
    session::SessionEnd,
};
use rustls::pki_types::CertificateDer;
use sempre_route::{
    ClientTls, final_message, hold::HoldError, origin::Origin, server_certificate::pin_certificate,
    stats::count,
};
use sempre_wire::my::{
    Asked, Failure, First, Greeting, Login, SCRAMBLE,
    auth::{NATIVE, NativeKey},
    capability, code,
};
use std::{io, time::Duration};
use tokio::time;
use tokio_rustls::{LazyConfigAcceptor, rustls::server::Acceptor};

/// Timeout for each step of a client's login. Servers allow 10 s for the whole login.
pub(crate) const STEP_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum size of a login packet. The connection attributes may take 64 KB.
pub(crate) const LOGIN_MAX: usize = 128 * 1024;

/// Applies [`STEP_TIMEOUT`] to a step of the client.
pub(crate) async fn with_step_timeout<T>(
    step: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    time::timeout(STEP_TIMEOUT, step).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

/// The result of a client handshake.
pub(crate) struct Handshake {
    pub client: Channel,
    pub login: Login,
    pub scramble: [u8; SCRAMBLE],
    /// The certificate that was presented to the client.
    pub certificate: Option<CertificateDer<'static>>,
}

/// Sends a client the greeting of its server and reads its login. Returns `None` if the client was
/// refused or has disconnected.
pub(crate) async fn begin(
    mut client: Channel,
    proxy: &Proxy,
    known: &Greeting,
) -> Option<Handshake> {
    let tls = offered(proxy);
    let ssl = if tls.is_some() { capability::SSL } else { 0 };
    let greeting = Greeting {
        scramble: scramble(),
        capabilities: known.capabilities & capability::CARRIED | ssl,
        ..known.clone()
    };
    client.write_packet(&greeting.encode()).await.ok()?;
    // A TLS handshake may follow immediately, so do not read ahead.
    let payload = with_step_timeout(client.read_packet_exactly(LOGIN_MAX)).await.ok()?;
    let (mut first, mut certificate) = (First::decode(&payload), None);
    if first == Ok(First::Encrypt) {
        (client, certificate) = encrypt(client, &tls?).await.ok()?;
        let payload = with_step_timeout(client.read_packet(LOGIN_MAX)).await.ok()?;
        first = First::decode(&payload);
    } else if !client.stream.is_private() && tls.is_some_and(|tls| tls.required) {
        return refuse(&mut client, SessionEnd::Failed(not_encrypted())).await;
    }
    match first {
        Ok(First::Login(mut login)) => {
            login.capabilities &= greeting.capabilities & capability::CARRIED;
            Some(Handshake { client, login, scramble: greeting.scramble, certificate })
        }
        Ok(First::Encrypt) => None,
        Err(error) => refuse(&mut client, malformed(proxy, &error)).await,
    }
}

/// Sends a client the reason for its refusal.
pub(crate) async fn refuse<T>(client: &mut Channel, not: SessionEnd) -> Option<T> {
    if let SessionEnd::Failed(failure) = not {
        client.put_packet(&failure.encode());
        let final_bytes = client.unwritten();
        final_message::say(&mut client.stream, &final_bytes).await;
    }
    None
}

pub(crate) fn malformed(proxy: &Proxy, error: &sempre_wire::my::DecodeError) -> SessionEnd {
    count(&proxy.shared.counters.malformed);
    let message = format!("Bad handshake: {error}. This port uses the MySQL protocol.");
    SessionEnd::Failed(Failure::new(code::HANDSHAKE, b"08S01", message))
}

/// A random scramble. It is printable, because some clients treat it as a string.
pub(crate) fn scramble() -> [u8; SCRAMBLE] {
    rand::random::<[u8; SCRAMBLE]>().map(|byte| b'!' + byte % 94)
}

fn offered(proxy: &Proxy) -> Option<ClientTls> {
    let table = proxy.shared.table.borrow();
    let limits = &table.limits;
    let offered = |tls: &&ClientTls| tls.always || (limits.client_tls && !limits.database_tls);
    proxy.settings.client_tls.as_ref().filter(offered).cloned()
}

/// Performs the TLS handshake. Also returns the certificate that was presented.
async fn encrypt(
    client: Channel,
    tls: &ClientTls,
) -> io::Result<(Channel, Option<CertificateDer<'static>>)> {
    let mut certificate = None;
    let handshake = async |stream| {
        let started = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        let (config, shown) = pin_certificate(&tls.config, started.client_hello());
        certificate = shown;
        Ok(started.into_stream(config).await?.into())
    };
    let client = with_step_timeout(client.encrypt(handshake)).await?;
    Ok((client, certificate))
}

/// The result for a client whose hold ended without a server.
pub(crate) fn hold_failed(proxy: &Proxy, error: HoldError) -> SessionEnd {
    match error {
        HoldError::ClientGone => SessionEnd::Silent,
        HoldError::Refused { why, limit } => {
            count(&proxy.shared.counters.refused);
            let mode = proxy.shared.mode;
            tracing::info!(?mode, ?why, limit, "client refused");
            SessionEnd::Failed(route_failure(&final_message::refused(mode, &why, &limit)))
        }
    }
}

/// Recovers reusable credentials from the client's proof and the stored hashes. Returns `None` if
/// the server must authenticate the client.
pub(crate) async fn recover_secret(
    client: &mut Channel,
    proxy: &Proxy,
    origin: &Origin,
    login: &Login,
    scramble: &[u8; SCRAMBLE],
) -> Result<Option<Secret>, SessionEnd> {
    let Some(source) = &proxy.settings.accounts else { return Ok(None) };
    let found = match source.accounts(&login.user).await {
        Ok(accounts) if !accounts.is_empty() => Ok(accounts),
        other => source.on_primary(&login.user).await.map_or(other, Ok),
    };
    let accounts = match found {
        Ok(accounts) => accounts,
        Err(why) => {
            tracing::warn!(
                why,
                "could not read the user's accounts; relaying the login, which prevents session migration"
            );
            return Ok(None);
        }
    };
    let native =
        |account: &&Account| account.plugin.is_empty() || account.plugin.as_bytes() == NATIVE;
    let natives: Vec<_> = accounts.iter().filter(native).collect();
    let all_native = natives.len() == accounts.len();
    let mut proof = login.proof.clone();
    // Clients that name no plugin support only the native one.
    let asks = !login.plugin.is_empty() && login.plugin != NATIVE;
    if natives.is_empty() || (asks && !all_native) {
        return Ok(None);
    }
    if asks {
        let mut data = scramble.to_vec();
        data.push(0);
        let gone = |_: io::Error| SessionEnd::Silent;
        client.write_packet(&Asked::encode_switch(NATIVE, &data)).await.map_err(gone)?;
        proof = with_step_timeout(client.read_packet(LOGIN_MAX)).await.map_err(gone)?;
    }
    if proof.is_empty() {
        // The server decides whether an empty password suffices.
        return Ok(Some(Secret::None));
    }
    let reveal = |all: &[Account]| {
        all.iter().filter(native).find_map(|it| NativeKey::revealed(&proof, scramble, &it.kept))
    };
    let mut key = reveal(&accounts);
    if key.is_none() {
        key = source.on_primary(&login.user).await.and_then(|all| reveal(&all));
    }
    match key {
        Some(key) => Ok(Some(Secret::Native(key))),
        // A lagging standby may not have a new password yet, so let the server decide. That needs
        // an authentication switch, which clients accept only once, and clients without plugin
        // support never.
        None if !all_native || login.plugin == NATIVE => Ok(None),
        None => {
            let host =
                origin.address.map_or("localhost".into(), |address| address.ip().to_string());
            Err(SessionEnd::Failed(access_denied(&login.user, &host)))
        }
    }
}
