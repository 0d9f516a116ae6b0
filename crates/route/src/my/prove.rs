//! Proving who a session is: to servers, by what is known of the password, or by the client itself.

use super::{
    begin::{LOGIN_MAX, NotIn, in_time},
    channel::Channel,
    link::{NoLink, Who},
    secret::Secret,
    words::{needs_encryption, server_gone, unseen},
};
use sempre_wire::my::{
    Asked, Failure,
    auth::{CACHING_SHA2, NATIVE, SHA2_ENOUGH, SHA2_PASSWORD},
    code,
};
use std::io;

/// Messages of a server during one log-in.
const ROUNDS_MAX: usize = 16;

/// Ways to log in that never send the password itself.
const SIGNED: [&[u8]; 3] = [NATIVE, b"client_ed25519", b"parsec"];

/// Answers what the server asks until it is content; its last words are returned.
pub(super) async fn prove(
    server: &mut Channel,
    who: &mut Who,
    mut plugin: Vec<u8>,
    mut client: Option<&mut Channel>,
) -> Result<Vec<u8>, NoLink> {
    let mut spent = false;
    for _ in 0..ROUNDS_MAX {
        let said = match server.hear(LOGIN_MAX).await {
            Ok(said) => said,
            // The client's answer cannot be given to another server.
            Err(_) if spent => return Err(server_gone().into()),
            Err(error) => return Err(error.into()),
        };
        let asked = Asked::decode(&said).map_err(|error| NoLink::NotYet(error.to_string()))?;
        let answer = match asked {
            Asked::Done => return Ok(said),
            Asked::Failed(failure) if spent => return Err(failure.into()),
            Asked::Failed(failure) => return Err(refused(failure)),
            Asked::Switch { plugin: wanted, data } => {
                plugin = wanted;
                if matches!(who.secret, Secret::Relayed)
                    && let Some(client) = client.as_deref_mut()
                    && plugin == CACHING_SHA2
                    && client.stream.is_private()
                {
                    who.secret = password(client, &said).await?;
                }
                who.secret.proof(&plugin, &data)
            }
            Asked::More(data) if plugin == CACHING_SHA2 && data == [SHA2_ENOUGH] => {
                if let (Secret::Relayed, Some(client)) = (&who.secret, client.as_deref_mut()) {
                    client.say(&said).await.map_err(gone)?;
                }
                continue;
            }
            Asked::More(data) => match &who.secret {
                Secret::Clear(password) if data == [SHA2_PASSWORD] => {
                    server.stream.is_private().then(|| [password, &b"\0"[..]].concat())
                }
                _ => None,
            },
        };
        let answer = match (answer, client.as_deref_mut()) {
            (Some(answer), _) => answer,
            // What a client says where nobody else hears it may be its password: it does not go on in clear.
            (None, Some(client))
                if client.stream.is_private()
                    && !server.stream.is_encrypted()
                    && !SIGNED.contains(&&plugin[..]) =>
            {
                return Err(needs_encryption(&plugin).into());
            }
            (None, Some(client)) if matches!(who.secret, Secret::Relayed) => {
                spent = true;
                client.say(&said).await.map_err(gone)?;
                let proof = in_time(client.hear(LOGIN_MAX)).await.map_err(gone)?;
                if plugin == CACHING_SHA2 && is_none(&proof) {
                    who.secret = Secret::None;
                }
                proof
            }
            (None, _) => return Err(unseen(&plugin).into()),
        };
        server.say(&answer).await?;
    }
    Err(NoLink::NotYet("the log-in does not come to an end".into()))
}

/// What clients prove that have no password.
fn is_none(proof: &[u8]) -> bool {
    proof.is_empty() || proof == [0]
}

fn gone(_: io::Error) -> NoLink {
    NoLink::NotIn(NotIn::Gone)
}

/// The client's password, which it tells inside of TLS when its proof is said not to be enough.
async fn password(client: &mut Channel, switch: &[u8]) -> Result<Secret, NoLink> {
    client.say(switch).await.map_err(gone)?;
    let proof = in_time(client.hear(LOGIN_MAX)).await.map_err(gone)?;
    if is_none(&proof) {
        return Ok(Secret::None);
    }
    client.say(&[1, SHA2_PASSWORD]).await.map_err(gone)?;
    let mut password = in_time(client.hear(LOGIN_MAX)).await.map_err(gone)?;
    password.pop_if(|last| *last == 0);
    Ok(Secret::Clear(password))
}

/// A server that has no place, or is on its way, is not the last word.
pub(super) fn refused(failure: Failure) -> NoLink {
    let words = || String::from_utf8_lossy(&failure.message).into_owned();
    match failure.code {
        code::TOO_MANY_CONNECTIONS => NoLink::Full(words()),
        code::SERVER_SHUTDOWN => NoLink::NotYet(words()),
        _ => failure.into(),
    }
}
