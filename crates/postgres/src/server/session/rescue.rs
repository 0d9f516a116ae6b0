//! The login of last resort, for a server that refuses role `sempre`.
//!
//! The agent puts rules that need no password at the top of `pg_hba.conf`, logs in on the private
//! socket, and removes them. Only the owner of the data directory can open that socket. Routing
//! uses the socket only for a user that the server has authenticated over TCP. If the agent is
//! killed in between, the next agent rewrites the file when it starts.

use super::Session;
use crate::{
    ADMIN_ROLE, Instance, Result, files,
    server::hba::{TEMPORARY, without_temporary_rules},
};
use nix::unistd::{User, geteuid};
use std::time::Duration;
use tokio::{
    sync::Mutex,
    time::{Instant, sleep},
};

/// The name of the first superuser in nearly all clusters.
const USUAL_SUPERUSER: &str = "postgres";
/// The time for the server to load the rules.
const LIMIT: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(25);
/// The pause after a failure. Each attempt reloads the configuration of all sessions twice.
const BACKOFF: Duration = Duration::from_secs(5);

/// The time of the last failure. The lock allows one attempt at a time.
static FAILED_AT: Mutex<Option<Instant>> = Mutex::const_new(None);

/// Removes the rules, also when the login is cancelled.
struct Rules<'a>(&'a Instance);

impl Drop for Rules<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.0.set_temporary_rules("") {
            tracing::error!(%error, "could not remove the temporary rules from pg_hba.conf");
        }
    }
}

impl Instance {
    /// Logs in as the first of several roles that is a superuser and may log in.
    pub(super) async fn rescue(&self, database: &str) -> Option<Session> {
        let mut failed_at = FAILED_AT.lock().await;
        if failed_at.is_some_and(|at| at.elapsed() < BACKOFF) {
            return None;
        }
        let (roles, rules) = self.rescue_rules();
        let _rules = Rules(self);
        let deadline = Instant::now() + LIMIT;
        // Set in each round, because a concurrent job may rewrite the file.
        while Instant::now() < deadline && self.set_temporary_rules(&rules).is_ok() {
            sleep(POLL).await;
            for role in &roles {
                if let Ok(mut session) = self.login(role, None, database).await {
                    tracing::warn!(role, "the server refused role sempre; used a temporary rule");
                    session.fallback = true;
                    return Some(session);
                }
            }
        }
        *failed_at = Some(Instant::now());
        None
    }

    /// The roles to try, and their rules.
    fn rescue_rules(&self) -> (Vec<String>, String) {
        let mut methods = Vec::new();
        // The rules also apply to additional sockets, which other users can open.
        if self.socket_dirs.is_empty() {
            methods.extend([ADMIN_ROLE, USUAL_SUPERUSER].map(|role| (role.to_owned(), "trust")));
        }
        let owner = User::from_uid(geteuid()).ok().flatten().map(|user| user.name);
        let is_new = |name: &String| methods.iter().all(|(role, _)| role != name);
        let owner = owner.filter(|name| is_new(name) && !name.contains('"'));
        methods.extend(owner.map(|name| (name, "peer")));
        let rule =
            |(role, method): &(String, &str)| format!("local all \"{role}\" {method}{TEMPORARY}\n");
        let rules = methods.iter().map(rule).collect();
        (methods.into_iter().map(|(role, _)| role).collect(), rules)
    }

    fn set_temporary_rules(&self, rules: &str) -> Result<()> {
        let changed = files::edit_unsynced(&self.hba_file(), |text| {
            rules.to_owned() + &without_temporary_rules(text)
        })?;
        if changed {
            self.signal_reload();
        }
        Ok(())
    }
}
