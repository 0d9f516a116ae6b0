//! Login sessions and their cookies.
//!
//! A session has two random secrets. Its ID is in an `HttpOnly` cookie. Its CSRF key is sent once,
//! in the response to the login, and every action must repeat it in a header. Browsers send a
//! cookie to all ports of a host but keep stored values for each port, so another web server on the
//! member's host may see the ID and never sees the key.

use crate::Request;
use axum::http::header;
use sempre_api::http::Permit;
use std::{
    collections::VecDeque,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};
use subtle::ConstantTimeEq;

/// The lifetime of a session: one long shift.
const LIFETIME: Duration = Duration::from_secs(12 * 3600);
/// The maximum number of sessions on one member. A further login ends the oldest.
const SESSIONS_MAX: usize = 64;

/// One login.
#[derive(Clone)]
pub struct Session {
    pub id: String,
    pub csrf_key: String,
    /// The REST token that opened the session. It is checked again at every use.
    token: String,
    expires: Instant,
}

impl Session {
    pub fn has_csrf_key(&self, key: &[u8]) -> bool {
        self.csrf_key.as_bytes().ct_eq(key).into()
    }

    fn has_id(&self, id: &str) -> bool {
        self.id.as_bytes().ct_eq(id.as_bytes()).into()
    }
}

/// The sessions of this agent, oldest first. They are not stored or replicated.
#[derive(Default)]
pub struct Sessions(Mutex<VecDeque<Session>>);

impl Sessions {
    fn lock(&self) -> MutexGuard<'_, VecDeque<Session>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens a session for a token that the caller has checked.
    pub fn open(&self, token: String, now: Instant) -> Session {
        let session = Session { id: secret(), csrf_key: secret(), token, expires: now + LIFETIME };
        let mut sessions = self.lock();
        if sessions.len() == SESSIONS_MAX {
            sessions.pop_front();
        }
        sessions.push_back(session.clone());
        session
    }

    pub fn close(&self, id: &str) {
        self.lock().retain(|session| !session.has_id(id));
    }

    fn find(&self, id: &str, now: Instant) -> Option<Session> {
        let mut sessions = self.lock();
        sessions.retain(|session| now < session.expires);
        sessions.iter().find(|session| session.has_id(id)).cloned()
    }
}

fn secret() -> String {
    format!("{:032x}{:032x}", rand::random::<u128>(), rand::random::<u128>())
}

impl Request {
    /// The session of a request, if it is valid and the connection may carry credentials.
    pub(crate) fn session(&self) -> Option<Session> {
        if !self.connection.may_write {
            return None;
        }
        let name = self.cookie_name();
        let lines = self.headers.get_all(header::COOKIE).iter();
        let session = lines
            .flat_map(|line| line.as_bytes().split(|byte| *byte == b';'))
            .filter_map(|cookie| str::from_utf8(cookie).ok()?.trim().split_once('='))
            .filter(|(given, _)| *given == name)
            .find_map(|(_, id)| self.console.sessions.find(id, Instant::now()))?;
        if self.console.gateway.permit(&self.connection, Some(&session.token)).caller().is_none() {
            self.console.sessions.close(&session.id);
            return None;
        }
        Some(session)
    }

    /// The permissions of a request's session.
    pub(crate) fn permit(&self) -> Permit {
        let token = self.session().map(|session| session.token);
        self.console.gateway.permit(&self.connection, token.as_deref())
    }

    /// The `Set-Cookie` value that stores a session's ID, or that deletes the cookie.
    pub(crate) fn cookie(&self, session: Option<&Session>) -> String {
        let name = self.cookie_name();
        let (id, seconds) = session.map_or(("", 0), |s| (s.id.as_str(), LIFETIME.as_secs()));
        let secure = if self.connection.encrypted { "; Secure" } else { "" };
        format!("{name}={id}; Path=/ui; Max-Age={seconds}; HttpOnly; SameSite=Strict{secure}")
    }

    /// Members can share a host name, for example through SSH tunnels, so each has its own cookie.
    fn cookie_name(&self) -> String {
        let snapshot = self.console.gateway.backend().snapshot();
        let port = snapshot.own_member().map_or(0, |member| member.ports.rest);
        let prefix = if self.connection.encrypted { "__Secure-" } else { "" };
        format!("{prefix}sempre-{}-{port}", snapshot.me)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn session_expires_after_its_lifetime() {
        let (sessions, now) = (Sessions::default(), Instant::now());
        let id = sessions.open("token".into(), now).id;
        assert!(sessions.find(&id, now + LIFETIME - Duration::from_secs(1)).is_some());
        assert!(sessions.find(&id, now + LIFETIME).is_none());
    }

    #[test]
    fn login_beyond_the_limit_ends_the_oldest_session() {
        let (sessions, now) = (Sessions::default(), Instant::now());
        let ids: Vec<_> = (0..=SESSIONS_MAX).map(|_| sessions.open("t".into(), now).id).collect();
        assert!(sessions.find(&ids[0], now).is_none());
        assert!(ids[1..].iter().all(|id| sessions.find(id, now).is_some()));
    }
}
