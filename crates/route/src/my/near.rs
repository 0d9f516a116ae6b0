//! Who is led to the database of this machine by its Unix-domain socket: see [`crate::Near`].
//!
//! By the socket a client comes from `localhost`. There may be an account of its name for that alone, with
//! other rights or without a password. So a server says first, by TCP, as which account it lets the client
//! in; by the socket it has to be the same account, for a client that has proven the same password.

use super::{
    Front,
    link::{Link, Who},
    secret::Secret,
};
use crate::Near;
use sempre_wire::my::auth::NativeKey;
use std::{
    collections::HashMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

/// How long a server's decision counts for others who prove the same password.
const KNOWN_FOR: Duration = Duration::from_secs(60);
/// Users that are remembered; with more, all are asked for again.
const USERS_MAX: usize = 1000;

/// What is known of users.
#[derive(Default)]
pub(super) struct Doors {
    users: Mutex<HashMap<Vec<u8>, Door>>,
}

struct Door {
    key: NativeKey,
    /// As whom it is let in by TCP. None: by the socket it would be somebody else, or nobody.
    account: Option<Vec<u8>>,
    since: Instant,
}

impl Doors {
    fn users(&self) -> MutexGuard<'_, HashMap<Vec<u8>, Door>> {
        // Nothing in here panics half-way, so a poisoned lock still guards consistent data.
        self.users.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Outer none: nothing is known.
    fn account(&self, user: &[u8], key: &NativeKey) -> Option<Option<Vec<u8>>> {
        let users = self.users();
        let door = users.get(user)?;
        (door.key == *key && door.since.elapsed() < KNOWN_FOR).then(|| door.account.clone())
    }

    fn note(&self, user: &[u8], key: &NativeKey, account: Option<Vec<u8>>) {
        let mut users = self.users();
        if users.len() >= USERS_MAX {
            users.clear();
        }
        users.insert(user.to_vec(), Door { key: key.clone(), account, since: Instant::now() });
    }
}

/// Whose password is known. Clients with a native one encrypt where they want to, and then all the way. Those that tell the
/// password itself mostly do so for its sake; who wants all the way there says so with the account (`REQUIRE SSL`), which
/// shuts the socket.
fn fits<'a>(front: &'a Front, who: &Who) -> Option<(&'a Near, NativeKey)> {
    match (&front.settings.near, &who.secret) {
        (Some(near), Secret::Native(key)) if !who.encrypted => Some((near, key.clone())),
        (Some(near), Secret::Clear(password)) => Some((near, NativeKey::of(password))),
        _ => None,
    }
}

/// The database that this client may reach by its socket.
pub(super) fn near<'a>(front: &'a Front, who: &Who) -> Option<&'a Near> {
    let (_, key) = fits(front, who)?;
    let near = front.settings.near.as_ref();
    near.filter(|_| matches!(front.doors.account(&who.login.user, &key), Some(Some(_))))
}

/// The client was not let in by the socket: from now on it is TCP.
pub(super) fn shut(front: &Front, who: &Who) {
    if let Some((_, key)) = fits(front, who) {
        front.doors.note(&who.login.user, &key, None);
    }
}

/// MySQL may lock an account for wrong passwords (`FAILED_LOGIN_ATTEMPTS`), and by the socket another one of this name may be meant.
async fn may_lock_another(front: &Front, who: &Who) -> bool {
    match (&who.secret, &front.settings.accounts) {
        (Secret::Clear(_), Some(accounts)) => {
            !accounts.accounts(&who.login.user).await.is_ok_and(|all| all.len() == 1)
        }
        _ => false,
    }
}

/// Is it to stay at this connection? False: the other way is the right one, and open. `tried`: the socket was.
pub(super) async fn stays(front: &Front, who: &Who, link: &mut Link, tried: bool) -> bool {
    let Some((near, key)) = fits(front, who).filter(|(near, _)| near.member == link.member) else {
        return true;
    };
    let known = front.doors.account(&who.login.user, &key);
    let by_socket = link.server.channel.stream.is_near();
    if !by_socket && let Some(account) = &known {
        // A client of MySQL has told its password only now.
        return tried || account.is_none();
    }
    if !by_socket && may_lock_another(front, who).await {
        shut(front, who);
        return true;
    }
    let reply = link.server.ask(b"SELECT CURRENT_USER()").await.ok();
    let account = reply.and_then(|reply| reply.rows.into_iter().flatten().flatten().next());
    if by_socket {
        let same = account.is_some() && known.flatten() == account;
        if !same {
            tracing::info!(socket = %near.socket.display(), "a user is another one by the socket");
            shut(front, who);
        }
        return same;
    }
    let is_known = account.is_some();
    front.doors.note(&who.login.user, &key, account);
    !is_known
}
