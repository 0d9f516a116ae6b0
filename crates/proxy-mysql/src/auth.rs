//! Server authentication: uses the session's known credentials, or relays the exchange to the
//! client.

use crate::{
    Proxy,
    channel::Channel,
    errors::{login_not_repeatable, needs_encryption, server_gone},
    handshake::{LOGIN_MAX, scramble, with_step_timeout},
    rsa_password,
    secret::Secret,
    server_connection::{ConnectError, Identity},
    session::SessionEnd,
};
use sempre_wire::my::{
    Asked, Failure, SCRAMBLE,
    auth::{CACHING_SHA2, ED25519, NATIVE, SHA2_ENOUGH, SHA2_KEY, SHA2_PASSWORD},
    code,
};
use std::io;

/// Maximum number of server messages in one login.
const ROUNDS_MAX: usize = 16;

/// Plugins that never send the password itself.
const SIGNED: [&[u8]; 3] = [NATIVE, ED25519, b"parsec"];

/// The first byte of [`Asked::More`].
const MORE: u8 = 1;

/// A client whose credentials the router does not know yet.
pub(crate) struct RelayedClient<'a> {
    channel: &'a mut Channel,
    proxy: &'a Proxy,
    /// The password, encrypted for the server before the server asked for it. The client then waits
    /// only for the final result.
    ahead: Option<Vec<u8>>,
}

/// A client's reply to a challenge.
enum ClientReply {
    /// Credentials that work on any server.
    Secret(Secret),
    /// A response that only this server can use.
    Answer(Vec<u8>),
}

/// Answers the server's challenges until authentication succeeds. Returns the final OK packet.
pub(crate) async fn authenticate(
    server: &mut Channel,
    identity: &mut Identity,
    mut scramble: [u8; SCRAMBLE],
    mut client: Option<RelayedClient<'_>>,
) -> Result<Vec<u8>, ConnectError> {
    let mut plugin = identity.secret.plugin().to_vec();
    // Set when the client has sent a response that cannot be reused on another server.
    let mut spent = false;
    for _ in 0..ROUNDS_MAX {
        let payload = match server.read_packet(LOGIN_MAX).await {
            Ok(payload) => payload,
            Err(_) if spent => return Err(server_gone().into()),
            Err(error) => return Err(error.into()),
        };
        let asked =
            Asked::decode(&payload).map_err(|error| ConnectError::Retry(error.to_string()))?;
        let client = client.as_mut().filter(|_| matches!(identity.secret, Secret::Relayed));
        match &asked {
            Asked::Done => return Ok(payload),
            Asked::Failed(failure) if spent => return Err(failure.clone().into()),
            Asked::Failed(failure) => return Err(refused(failure.clone())),
            Asked::Switch { plugin: wanted, data } => {
                plugin.clone_from(wanted);
                scramble = data.first_chunk().copied().unwrap_or(scramble);
            }
            Asked::More(data) if plugin == CACHING_SHA2 && *data == [SHA2_ENOUGH] => {
                if let Some(client) = client.filter(|client| client.ahead.is_none()) {
                    client.channel.write_packet(&payload).await.map_err(gone)?;
                }
                continue;
            }
            Asked::More(_) => {}
        }
        if let Some(client) = client {
            // On a secure connection a client may send its password in cleartext, which must not be
            // forwarded unencrypted.
            let leaks = client.channel.stream.is_private() && !server.stream.is_encrypted();
            let told = match (&plugin[..], &asked) {
                (CACHING_SHA2, Asked::Switch { .. }) => {
                    client.sha2(&payload, identity, &scramble).await?
                }
                (ED25519, Asked::Switch { .. }) if client.proxy.settings.ask_passwords => {
                    client.password_instead_of_signature(identity).await?
                }
                _ if leaks && !SIGNED.contains(&&plugin[..]) => {
                    return Err(needs_encryption(&plugin).into());
                }
                (CACHING_SHA2, Asked::More(data)) if *data == [SHA2_PASSWORD] => {
                    client.password(&scramble).await?
                }
                _ => ClientReply::Answer(client.ask(&payload).await?),
            };
            match told {
                ClientReply::Secret(secret) => (identity.secret, spent) = (secret, false),
                ClientReply::Answer(answer) => {
                    spent = true;
                    server.write_packet(&answer).await?;
                    continue;
                }
            }
        }
        let answer = answer(&asked, &plugin, &scramble, identity, server.stream.is_private())?;
        server.write_packet(&answer).await?;
    }
    Err(ConnectError::Retry("the server sent too many authentication messages".into()))
}

/// Answers a challenge with the known credentials. `private` is set if the server connection is
/// secure.
fn answer(
    asked: &Asked,
    plugin: &[u8],
    scramble: &[u8; SCRAMBLE],
    identity: &Identity,
    private: bool,
) -> Result<Vec<u8>, Failure> {
    let answer = match (asked, &identity.secret) {
        (Asked::Switch { data, .. }, secret) => secret.proof(plugin, data),
        (Asked::More(data), Secret::Clear(password)) if plugin == CACHING_SHA2 => match data[..] {
            [SHA2_PASSWORD] if private => Some([password, &b"\0"[..]].concat()),
            // A man in the middle could substitute the public key. Use it only for a client that
            // accepted this risk itself.
            _ if identity.encrypted => return Err(needs_encryption(plugin)),
            [SHA2_PASSWORD] => Some(vec![SHA2_KEY]),
            _ => rsa_password::encrypt(password, scramble, data),
        },
        _ => None,
    };
    answer.ok_or_else(|| login_not_repeatable(plugin))
}

impl<'a> RelayedClient<'a> {
    pub fn new(channel: &'a mut Channel, proxy: &'a Proxy) -> Self {
        Self { channel, proxy, ahead: None }
    }

    async fn ask(&mut self, question: &[u8]) -> Result<Vec<u8>, ConnectError> {
        self.channel.write_packet(question).await.map_err(gone)?;
        with_step_timeout(self.channel.read_packet(LOGIN_MAX)).await.map_err(gone)
    }

    /// Switches the client to [`CACHING_SHA2`] with the packet `switch`, and obtains its password
    /// if it will send it.
    async fn sha2(
        &mut self,
        switch: &[u8],
        identity: &Identity,
        scramble: &[u8; SCRAMBLE],
    ) -> Result<ClientReply, ConnectError> {
        let proof = self.ask(switch).await?;
        if proof.is_empty() || proof == [0] {
            return Ok(ClientReply::Secret(Secret::None));
        }
        if let Some(password) =
            self.proxy.password_cache.proven(&identity.login.user, &proof, scramble)
        {
            self.channel.write_packet(&[MORE, SHA2_ENOUGH]).await.map_err(gone)?;
            return Ok(ClientReply::Secret(Secret::Clear(password)));
        }
        let seals =
            self.proxy.settings.ask_passwords || rsa_password::fetches_keys(&identity.login);
        if !self.channel.stream.is_private() && !seals {
            return Ok(ClientReply::Answer(proof));
        }
        match self.password(scramble).await? {
            // The client has the server's public key in a file.
            ClientReply::Answer(ciphertext) => {
                self.ahead = Some(ciphertext);
                Ok(ClientReply::Answer(proof))
            }
            told => Ok(told),
        }
    }

    /// Requests the password as MySQL would, because a signature is valid for only one server. A
    /// password that the client encrypts with another key is forwarded as an invalid signature.
    async fn password_instead_of_signature(
        &mut self,
        identity: &Identity,
    ) -> Result<ClientReply, ConnectError> {
        // Do not use the server's nonce. It may contain a zero byte, which clients treat as its
        // end.
        let scramble = scramble();
        let switch = Asked::encode_switch(CACHING_SHA2, &[&scramble[..], b"\0"].concat());
        self.sha2(&switch, identity, &scramble).await
    }

    /// Obtains the password by requesting full authentication.
    async fn password(&mut self, scramble: &[u8; SCRAMBLE]) -> Result<ClientReply, ConnectError> {
        if let Some(ciphertext) = self.ahead.take() {
            return Ok(ClientReply::Answer(ciphertext));
        }
        let mut payload = self.ask(&[MORE, SHA2_PASSWORD]).await?;
        if self.channel.stream.is_private() {
            payload.pop_if(|last| *last == 0);
            return Ok(ClientReply::Secret(Secret::Clear(payload)));
        }
        if payload == [SHA2_KEY] {
            let key =
                rsa_password::public_key().await.ok_or_else(|| needs_encryption(CACHING_SHA2))?;
            payload = self.ask(&[&[MORE], key.as_bytes()].concat()).await?;
        }
        Ok(match rsa_password::decrypt(&payload, scramble).await {
            Some(password) => ClientReply::Secret(Secret::Clear(password)),
            None => ClientReply::Answer(payload),
        })
    }
}

fn gone(_: io::Error) -> ConnectError {
    ConnectError::Login(SessionEnd::Silent)
}

/// Classifies a server's refusal. A full or stopping server is a temporary failure.
pub(crate) fn refused(failure: Failure) -> ConnectError {
    let words = || String::from_utf8_lossy(&failure.message).into_owned();
    match failure.code {
        code::TOO_MANY_CONNECTIONS => ConnectError::Full(words()),
        code::SERVER_SHUTDOWN => ConnectError::Retry(words()),
        _ => failure.into(),
    }
}
