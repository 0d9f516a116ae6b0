//! Rewrites `KILL` statements.
//!
//! A client is greeted with the id of its first server connection, and its driver cancels a query
//! with that id. After a migration the id is translated, unless the server has a connection with it.
//!
//! MariaDB is asked to kill softly. The leader of a group commit waits for the standbys on behalf of
//! the group. A hard KILL, the default, ends that wait, and all commits are then acknowledged.

use crate::{
    errors::ambiguous_kill,
    internal_query::{QueryError, number},
    server_connection::ServerConnection,
};
use sempre_model::MemberId;
use sempre_route::lock;
use sempre_wire::my::text::Kill;
use std::{
    borrow::Cow,
    collections::HashMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

struct Client {
    user: Vec<u8>,
    /// The member and connection ID of the client's current server connection.
    place: Option<(MemberId, u32)>,
    /// It waits for an answer. The allocation also identifies the client.
    is_running: Arc<AtomicBool>,
    /// A KILL may have been meant for its running command.
    is_killed: Arc<AtomicBool>,
}

/// The clients of a router, by the id that they were greeted with.
#[derive(Default)]
pub(crate) struct Kills(Mutex<HashMap<u32, Vec<Client>>>);

/// A client's entry. Dropping it removes the entry.
pub(crate) struct Registration<'a> {
    kills: &'a Kills,
    greeted: u32,
    is_running: Arc<AtomicBool>,
    is_killed: Arc<AtomicBool>,
}

impl Kills {
    pub fn enter(&self, greeted: u32) -> Registration<'_> {
        let (is_running, is_killed) = <(Arc<AtomicBool>, Arc<AtomicBool>)>::default();
        let client = Client {
            user: Vec::new(),
            place: None,
            is_running: is_running.clone(),
            is_killed: is_killed.clone(),
        };
        lock(&self.0).entry(greeted).or_default().push(client);
        Registration { kills: self, greeted, is_running, is_killed }
    }
}

impl Registration<'_> {
    fn is(&self, client: &Client) -> bool {
        Arc::ptr_eq(&client.is_running, &self.is_running)
    }

    pub fn set_running(&self, is_running: bool) {
        self.is_killed.store(false, Relaxed);
        self.is_running.store(is_running, Relaxed);
    }

    pub fn is_killed(&self) -> bool {
        self.is_killed.load(Relaxed)
    }

    /// Keeps the commands that a text tries to kill from running again, even if no server gets it.
    pub fn note_kills(&self, text: &[u8], kills: &[Kill]) {
        for place in kills.iter().filter_map(|kill| kill.connection.clone()) {
            let id = number(text.get(place));
            for (greeted, clients) in lock(&self.kills.0).iter() {
                for client in clients.iter().filter(|client| client.is_running.load(Relaxed)) {
                    let current = client.place.as_ref().map_or(*greeted, |(_, id)| *id);
                    if [*greeted, current].map(u64::from).contains(&id) {
                        client.is_killed.store(true, Relaxed);
                    }
                }
            }
        }
    }

    pub fn set_place(&self, user: &[u8], place: Option<(MemberId, u32)>) {
        let mut clients = lock(&self.kills.0);
        if let Some(me) = clients.get_mut(&self.greeted).into_iter().flatten().find(|c| self.is(c))
        {
            (me.user, me.place) = (user.to_vec(), place);
        }
    }

    /// The text that the server gets for a text of `user` with these KILL statements.
    pub async fn rewrite<'t>(
        &self,
        text: &'t [u8],
        kills: &[Kill],
        user: &[u8],
        link: &mut ServerConnection,
    ) -> Result<Cow<'t, [u8]>, QueryError> {
        if kills.is_empty() {
            return Ok(text.into());
        }
        let (mut out, mut at) = (Vec::new(), 0);
        for Kill { how, connection } in kills {
            if link.server.is_mariadb {
                out.extend_from_slice(&[&text[at..how.start], b" SOFT "].concat());
                at = how.end;
            }
            let Some(place) = connection.clone() else { continue };
            let id = str::from_utf8(&text[place.clone()]).ok().and_then(|id| id.parse().ok());
            if let Some(id) = id {
                let id = self.translate(id, user, link).await?.to_string();
                out.extend_from_slice(&[&text[at..place.start], id.as_bytes()].concat());
                at = place.end;
            }
        }
        out.extend_from_slice(&text[at..]);
        Ok(out.into())
    }

    async fn translate(
        &self,
        id: u32,
        user: &[u8],
        link: &mut ServerConnection,
    ) -> Result<u32, QueryError> {
        // The clients that know themselves by this id and have another connection now.
        let (mut moved, mut is_running) = (Vec::new(), false);
        for client in lock(&self.kills.0).get(&id).into_iter().flatten() {
            let Some((member, there)) = client.place.as_ref() else { continue };
            let here = (*member == link.candidate.target.member).then_some(*there);
            if client.user == user && here != Some(id) {
                moved.push(here);
                is_running |= client.is_running.load(Relaxed) && !self.is(client);
            }
        }
        if moved.is_empty() {
            return Ok(id);
        }
        let exists = link.server.process(id).await?.is_some();
        match moved[..] {
            _ if exists && is_running => Err(ambiguous_kill(id).into()),
            [Some(there)] if !exists => Ok(there),
            _ => Ok(id),
        }
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        let mut clients = lock(&self.kills.0);
        let Some(same) = clients.get_mut(&self.greeted) else { return };
        same.retain(|client| !self.is(client));
        if same.is_empty() {
            clients.remove(&self.greeted);
        }
    }
}
