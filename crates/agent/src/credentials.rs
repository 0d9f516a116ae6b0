//! What routing needs to know of users' passwords: read from the primary, as a standby may not know a new password yet; from
//! this member's own database, which has them all, while the primary does not say.

use crate::executor::Executor;
use anyhow::{Context, Result, bail};
use sempre_model::{MemberId, MemberKind};
use sempre_postgres::Session;
use sempre_route::{Credentials, Target};
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::{Mutex, watch},
    time::timeout,
};

/// A database that has not said it by then is passed over.
const LOOK_UP_WITHIN: Duration = Duration::from_secs(2);
/// Another member's, while there is one here: clients that log in would notice a longer wait.
const PRIMARY_WITHIN: Duration = Duration::from_millis(300);

/// Looks verifiers up in databases of the cluster.
pub struct DatabaseCredentials(Arc<Databases>);

struct Databases {
    me: MemberId,
    executor: Arc<Executor>,
    kind: MemberKind,
    table: watch::Receiver<Arc<sempre_route::Table>>,
    kept: [Kept; 2],
}

/// The connection that was used last, and to whose database: a log-in should not cost two.
type Kept = Mutex<Option<(MemberId, Arc<Session>)>>;

/// Which of the two connections.
#[derive(Clone, Copy)]
enum Database {
    Own,
    Primary,
}

impl DatabaseCredentials {
    /// For the routers of one member.
    pub fn new(
        me: MemberId,
        executor: Arc<Executor>,
        kind: MemberKind,
        table: watch::Receiver<Arc<sempre_route::Table>>,
    ) -> Self {
        Self(Arc::new(Databases { me, executor, kind, table, kept: Default::default() }))
    }
}

impl Databases {
    /// The primary, if it is another member.
    fn primary_elsewhere(&self) -> Option<Target> {
        self.table.borrow().primary.clone().filter(|primary| primary.member != self.me)
    }

    async fn here(&self, user: &str) -> Result<Option<String>> {
        if self.kind != MemberKind::Data {
            bail!("this member has no database");
        }
        self.ask(Database::Own, &self.me, self.executor.session(), user).await
    }

    async fn at_the_primary(&self, user: &str) -> Result<Option<String>> {
        let Target { member, hosts, .. } =
            self.primary_elsewhere().context("there is no other primary")?;
        let connect = self.executor.session_at(&member, hosts);
        let asked = self.ask(Database::Primary, &member, connect, user);
        timeout(LOOK_UP_WITHIN, asked).await.context("no answer")?
    }

    /// The same for a client that does not wait for long. A connection that takes longer is there for the next one.
    async fn soon_at_the_primary(self: &Arc<Self>, user: &str) -> Result<Option<String>> {
        self.primary_elsewhere().context("there is no other primary")?;
        let (databases, name) = (self.clone(), user.to_owned());
        let asked = tokio::spawn(async move { databases.at_the_primary(&name).await });
        timeout(PRIMARY_WITHIN, asked).await.context("no answer in time")??
    }

    /// Asks by the connection that is kept, or the new one that `connect` makes. Many ask at the same time by the same one.
    async fn ask(
        &self,
        which: Database,
        member: &MemberId,
        connect: impl Future<Output = Result<Session>>,
        user: &str,
    ) -> Result<Option<String>> {
        let place = &self.kept[which as usize];
        let mut kept = place.lock().await;
        let session = match &*kept {
            Some((known, session)) if known == member && !session.is_closed() => session.clone(),
            _ => {
                let session = Arc::new(connect.await?);
                *kept = Some((member.clone(), session.clone()));
                session
            }
        };
        drop(kept);
        let found = session.password_verifier(user).await;
        if found.is_err() {
            let mut kept = place.lock().await;
            // Somebody may have connected again by now.
            kept.take_if(|(_, kept)| Arc::ptr_eq(kept, &session));
        }
        Ok(found?)
    }
}

#[async_trait::async_trait]
impl Credentials for DatabaseCredentials {
    async fn verifier(&self, user: &str) -> Result<Option<String>, String> {
        let databases = &self.0;
        let there = match databases.kind {
            MemberKind::Data => databases.soon_at_the_primary(user).await,
            MemberKind::Witness => databases.at_the_primary(user).await,
        };
        let there = match there {
            Ok(found) => return Ok(found),
            Err(error) => format!("{error:#}"),
        };
        match timeout(LOOK_UP_WITHIN, databases.here(user)).await {
            Ok(Ok(found)) => Ok(found),
            Ok(Err(error)) => Err(format!("at the primary: {there}; here: {error:#}")),
            Err(_) => Err(format!("at the primary: {there}; here: the database does not answer")),
        }
    }
}
