//! Access rules: the `pg_hba.conf` reports of members, and a cache for when a member does not
//! respond.

use crate::{Verifier, lock};
use ipnet::IpNet;
use sempre_model::MemberId;
use serde::{Deserialize, Serialize};
use std::{
    collections::HashMap,
    net::{IpAddr, SocketAddr},
    sync::{Arc, Mutex},
};
use tokio::time::Instant;

/// Maximum number of cached reports.
const KEPT_MAX: usize = 1_000;

/// A rule whose database and user fields match the login in question.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    /// The connection type: `local`, `host`, `hostssl` and so on.
    pub kind: String,
    /// The addresses that it matches.
    pub networks: Vec<IpNet>,
    /// The host name, or the suffix of host names, that it matches.
    pub host_name: Option<String>,
    /// The authentication method.
    pub method: String,
    /// Rules with equal options have the same number; 0: no options.
    pub options: usize,
    /// Rules with equal database and user fields have the same number; 0: `all all`.
    pub subject: usize,
}

/// The authentication that a client's own rule requires, whatever the server requires of the
/// router.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Demand {
    /// Only what the server requires.
    #[default]
    Nothing,
    /// Its password.
    Password,
    /// Its password, by SCRAM.
    Scram,
}

impl Rule {
    /// Whether the rule rejects the client.
    pub fn rejects(&self) -> bool {
        self.method == "reject"
    }

    /// Whether the rule accepts the client without authentication.
    pub fn trusts(&self) -> bool {
        self.method == "trust" && self.options == 0
    }

    /// Whether both rules require the same authentication. `ident` never does, because it would
    /// identify the router's system user.
    pub fn authenticates_like(&self, other: &Rule) -> bool {
        (&self.method, self.options) == (&other.method, other.options) && self.method != "ident"
    }

    /// The authentication that the rule requires.
    pub fn demand(&self) -> Demand {
        match self.method.as_str() {
            "scram-sha-256" => Demand::Scram,
            "md5" | "password" => Demand::Password,
            _ => Demand::Nothing,
        }
    }

    /// Whether the rule requires at most the role's password.
    pub fn is_plain(&self) -> bool {
        self.options == 0 && (self.trusts() || self.demand() != Demand::Nothing)
    }
}

/// The names that a client logs in with.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Login {
    /// The role.
    pub user: String,
    /// The database.
    pub database: String,
    /// Whether it is a physical replication connection.
    pub replication: bool,
}

/// What a PostgreSQL server allows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Access {
    /// The rules that match the login, or all rules if none was named.
    pub rules: Vec<Rule>,
    /// The routed port on which the member relays delegated logins, if its server accepts them.
    pub relay_port: Option<u16>,
    /// It changes with any role, membership, database, default setting or reload.
    pub version: String,
    /// The databases that a command such as DROP DATABASE needs without connections. They are
    /// reported only if no login was named.
    pub locked_databases: Vec<String>,
}

/// The relay of a member for delegated logins.
#[derive(Clone, Debug)]
pub struct Relay {
    /// The member.
    pub member: MemberId,
    /// The reserved address.
    pub source: IpAddr,
    /// An IPv4 address of its server.
    pub server: SocketAddr,
}

/// `None` if the member runs a release that does not report its rules.
pub type AccessReport = Result<Option<Access>, AccessError>;

/// Why a member has not reported its rules.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AccessError {
    /// It refuses the router's token.
    #[error("the router needs a valid token in `--token-file`")]
    TokenRefused,
    /// It did not respond, for this reason.
    #[error("{0}")]
    Unanswered(String),
}

type Key = (MemberId, Option<Login>);

/// The last report and the time of its request. It is locked while the next one is fetched.
type LastFetch = tokio::sync::Mutex<Option<(Instant, AccessReport)>>;

/// Fetches access rules from members, and caches the last report.
pub struct Source {
    verifier: Arc<dyn Verifier>,
    kept: Mutex<HashMap<Key, Access>>,
    fetches: Mutex<HashMap<Key, Arc<LastFetch>>>,
}

impl Source {
    pub(crate) fn new(verifier: Arc<dyn Verifier>) -> Self {
        Self { verifier, kept: Mutex::default(), fetches: Mutex::default() }
    }

    /// Fetches the member's current report. Callers share a request that began after their calls, so
    /// a thousand simultaneous logins cost two requests, and none gets an older report.
    pub async fn current(&self, member: &MemberId, login: Option<&Login>) -> AccessReport {
        let called = Instant::now();
        let last = {
            let mut fetches = lock(&self.fetches);
            if fetches.len() >= KEPT_MAX {
                fetches.clear();
            }
            fetches.entry((member.clone(), login.cloned())).or_default().clone()
        };
        let mut last = last.lock().await;
        if let Some((_, report)) = last.as_ref().filter(|(asked, _)| *asked > called) {
            return report.clone();
        }
        let (asked, report) = (Instant::now(), self.fetch(member, login).await);
        *last = Some((asked, report.clone()));
        report
    }

    async fn fetch(&self, member: &MemberId, login: Option<&Login>) -> AccessReport {
        let Some(access) = self.verifier.access(member, login).await? else { return Ok(None) };
        let mut kept = lock(&self.kept);
        if kept.len() >= KEPT_MAX {
            kept.clear();
        }
        kept.insert((member.clone(), login.cloned()), access.clone());
        Ok(Some(access))
    }

    /// Like `current`, but falls back to the cached report, so that clients can log in while an
    /// agent restarts.
    pub async fn latest(
        &self,
        member: &MemberId,
        login: Option<&Login>,
    ) -> Result<Option<Access>, String> {
        self.current(member, login).await.or_else(|why| {
            // A refusal is permanent, so the cached rules would never be updated.
            if why == AccessError::TokenRefused {
                tracing::warn!("cannot read pg_hba.conf of {member}: {why}");
                return Err(why.to_string());
            }
            let kept = lock(&self.kept);
            let last = kept.get(&(member.clone(), login.cloned())).cloned();
            last.map(Some).ok_or_else(|| format!("cannot read pg_hba.conf of {member}: {why}"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sempre_model::Generation;
    use std::{
        sync::atomic::{AtomicU32, Ordering::Relaxed},
        time::Duration,
    };

    /// Reports the number of each request as the version.
    struct Counting(AtomicU32);

    #[async_trait::async_trait]
    impl Verifier for Counting {
        async fn verify(&self, _: &MemberId, _: Generation) -> bool {
            true
        }

        async fn access(&self, _: &MemberId, _: Option<&Login>) -> AccessReport {
            let version = self.0.fetch_add(1, Relaxed).to_string();
            tokio::time::sleep(Duration::from_millis(10)).await;
            Ok(Some(Access { version, ..Access::default() }))
        }
    }

    /// Answers once, and then fails with this error.
    struct Failing(AtomicU32, AccessError);

    #[async_trait::async_trait]
    impl Verifier for Failing {
        async fn verify(&self, _: &MemberId, _: Generation) -> bool {
            true
        }

        async fn access(&self, _: &MemberId, _: Option<&Login>) -> AccessReport {
            if self.0.fetch_add(1, Relaxed) == 0 {
                Ok(Some(Access::default()))
            } else {
                Err(self.1.clone())
            }
        }
    }

    #[tokio::test]
    async fn cached_rules_are_not_used_with_a_refused_token() {
        let silence = AccessError::Unanswered("no response".into());
        for (error, is_used) in [(silence, true), (AccessError::TokenRefused, false)] {
            let source = Source::new(Arc::new(Failing(AtomicU32::new(0), error)));
            let member = MemberId::new("a").unwrap();
            source.latest(&member, None).await.unwrap();
            assert_eq!(source.latest(&member, None).await.is_ok(), is_used);
        }
    }

    #[tokio::test]
    async fn simultaneous_logins_share_a_request_that_began_after_them() {
        let source = Arc::new(Source::new(Arc::new(Counting(AtomicU32::new(1)))));
        let login = || {
            let (source, member) = (source.clone(), MemberId::new("a").unwrap());
            tokio::spawn(
                async move { source.current(&member, None).await.unwrap().unwrap().version },
            )
        };
        let logins: Vec<_> = (0..1_000).map(|_| login()).collect();
        let versions = futures_util::future::try_join_all(logins).await.unwrap();
        assert!(versions[1..].iter().all(|version| *version != versions[0]), "{versions:?}");
        let requests: u32 = login().await.unwrap().parse().unwrap();
        assert!(requests < 100, "{requests}");
    }
}
