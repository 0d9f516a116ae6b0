//! Reads stored passwords and access rules from the cluster's PostgreSQL servers for routing.

use super::access;
use crate::PostgresServer;
use anyhow::{Context, Result, bail};
use sempre_fs_util::locked;
use sempre_model::MemberId;
use sempre_postgres::Session;
use sempre_proxy_postgres::{Credentials, StoredPassword};
use sempre_route::{Access, Login};
use std::{collections::HashMap, sync::Arc, time::Duration};
use tokio::{sync::Mutex, time::timeout};

/// The timeout for one lookup.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// The same for the primary, if this member's own server can answer instead.
const PRIMARY_TIMEOUT: Duration = Duration::from_millis(300);

/// Connections to the cluster's servers for the routers of one member.
#[derive(Default)]
pub struct CatalogSessions(std::sync::Mutex<HashMap<MemberId, Arc<Kept>>>);

/// The source of password verifiers for the routers of one member.
pub struct Catalogs(pub Arc<PostgresServer>);

/// The connection to one server, which all logins use concurrently.
type Kept = Mutex<Option<Arc<Session>>>;

/// A query in progress. Unless it is answered, its connection is not used again.
struct PendingQuery(Option<(Arc<Kept>, Arc<Session>)>);

impl Drop for PendingQuery {
    fn drop(&mut self) {
        if let Some((kept, session)) = self.0.take()
            && let Ok(mut kept) = kept.try_lock()
        {
            kept.take_if(|kept| Arc::ptr_eq(kept, &session));
        }
    }
}

impl PostgresServer {
    /// What a member's server allows for this login, or for any.
    pub async fn read_access(&self, member: &MemberId, login: Option<&Login>) -> Result<Access> {
        let login = login.map(|Login { user, database, replication }| sempre_postgres::Login {
            user,
            database,
            replication: *replication,
        });
        let found = self.ask(member, |session| async move { session.access(login).await }).await?;
        let record = self.record();
        let known = record
            .member_of_any_site(member)
            .with_context(|| format!("{member} is not a member"))?;
        Ok(access::for_routing(found, known, *member == self.config.name).await)
    }

    async fn password(&self, member: &MemberId, user: &str) -> Result<Option<StoredPassword>> {
        let found =
            self.ask(member, |session| async move { session.password_verifier(user).await });
        Ok(found.await?.map(|(verifier, can_log_in)| StoredPassword { verifier, can_log_in }))
    }

    async fn ask<T, F>(&self, member: &MemberId, query: impl FnOnce(Arc<Session>) -> F) -> Result<T>
    where
        F: Future<Output = sempre_postgres::Result<T>>,
    {
        let kept = {
            let mut all = locked(&self.catalogs.0);
            all.entry(member.clone()).or_default().clone()
        };
        let asked = async {
            let mut place = kept.lock().await;
            let session = match place.as_ref().filter(|session| !session.is_closed()) {
                Some(session) => session.clone(),
                None => place.insert(Arc::new(self.connect(member).await?)).clone(),
            };
            drop(place);
            let mut pending = PendingQuery(Some((kept.clone(), session.clone())));
            let found = query(session).await?;
            pending.0 = None;
            Ok(found)
        };
        timeout(LOOKUP_TIMEOUT, asked).await.context("the catalog lookup timed out")?
    }

    async fn connect(&self, member: &MemberId) -> Result<Session> {
        if *member == self.config.name {
            if !self.has_database() {
                bail!("this member has no database");
            }
            return self.session().await;
        }
        let table = self.table.borrow().clone();
        let standbys = table.standbys.iter().map(|standby| &standby.target);
        let mut targets = table.primary.iter().chain(&table.warm).chain(standbys);
        let target = targets
            .find(|target| target.member == *member)
            .with_context(|| format!("{member} is not in the routing table"))?;
        self.session_at(member, Some(target.hosts.clone())).await
    }
}

#[async_trait::async_trait]
impl Credentials for Catalogs {
    /// Asks the primary, as a standby may not know a new password yet, and else this member's server.
    async fn verifier(&self, user: &str) -> Result<Option<StoredPassword>, String> {
        let (me, table) = (&self.0.config.name, &self.0.table);
        let primary = table.borrow().primary.as_ref().map(|primary| primary.member.clone());
        let mut there = String::from("there is no other primary");
        if let Some(primary) = primary.filter(|primary| primary != me) {
            // In a separate task, a slow connection attempt continues and serves the next client.
            let (catalogs, user) = (self.0.clone(), user.to_owned());
            let asked = tokio::spawn(async move { catalogs.password(&primary, &user).await });
            let within = if self.0.has_database() { PRIMARY_TIMEOUT } else { LOOKUP_TIMEOUT };
            match timeout(within, asked).await {
                Ok(Ok(Ok(found))) => return Ok(found),
                Ok(Ok(Err(error))) => there = format!("{error:#}"),
                Ok(Err(_)) | Err(_) => there = "the lookup timed out".into(),
            }
        }
        let here = self.0.password(me, user).await;
        here.map_err(|error| format!("on the primary: {there}; on this member: {error:#}"))
    }
}
