//! The accounts and connection strings of applications. A failover drill is such an application.

use sempre_model::{ClusterState, host_port, member::Ports};
use serde::{Deserialize, Serialize};
use std::fmt;
use utoipa::ToSchema;

/// The name of the user and of the database of a failover drill.
pub const DRILL: &str = "sempre_drill";
/// The longest user name that every engine accepts.
const NAME_MAX: usize = 32;
/// The longest password, in bytes.
const PASSWORD_MAX: usize = 256;

/// A database user, and the database that it owns.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Account {
    /// The user's name.
    pub user: String,
    /// The database's name.
    pub database: String,
    /// The user's password.
    pub password: String,
    /// MariaDB: the IPv4 networks from which the user may connect. Empty means all.
    #[serde(default)]
    pub networks: Vec<String>,
}

impl fmt::Debug for Account {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Account").field("user", &self.user).finish_non_exhaustive()
    }
}

impl Account {
    /// Checks that the names need no escaping in any engine.
    pub fn check(&self) -> Result<(), String> {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "_-".contains(c);
        let reserved = ["admin", "config", "local", "mysql", "public", "root", "sys", "postgres"];
        for name in [&self.user, &self.database] {
            if !(1..=NAME_MAX).contains(&name.len()) || !name.chars().all(is_allowed) {
                return Err(format!(
                    "{name:?} is not 1 to {NAME_MAX} letters, digits, `_` and `-`"
                ));
            }
            let is_own = name.starts_with("sempre") && name != DRILL;
            if is_own || name.starts_with("pg_") || reserved.contains(&name.as_str()) {
                return Err(format!("the name `{name}` is reserved"));
            }
        }
        let password = &self.password;
        match (1..=PASSWORD_MAX).contains(&password.len()) && !password.contains(char::is_control) {
            true => Ok(()),
            false => Err(format!("the password is not one line of 1 to {PASSWORD_MAX} bytes")),
        }
    }
}

/// An operation on the primary's database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "do", rename_all = "snake_case", deny_unknown_fields)]
pub enum ApplicationRequest {
    /// Creates a user and its database. An existing user keeps its password, and `created` in `data`
    /// is then false.
    Create(Account),
    /// Kills the primary's database for a failover drill.
    CrashPrimary {
        /// The generation of that primary.
        generation: u64,
    },
    /// Drops the user and the database of a failover drill.
    EndDrill {},
}

/// The connection strings of a cluster, with the placeholders `USER` and `DATABASE`.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ConnectionStrings {
    /// Leads to the primary.
    pub read_write: String,
    /// Leads to a standby.
    pub read_only: String,
}

impl ConnectionStrings {
    /// The strings name a virtual IP, or else every data member.
    pub fn of(state: &ClusterState) -> Self {
        let virtual_ip = state.policy.virtual_ips.iter().next().map(|net| net.addr().to_string());
        let scheme = state.capabilities().url_scheme;
        let needs_tls = state.parameters.get("net.tls.mode").is_some_and(|it| it == "requireTLS");
        let url = |port: fn(Ports) -> u16, options: &str| {
            let hosts = state.data_members().filter_map(|member| {
                let host = virtual_ip.as_ref().unwrap_or(&member.paths.first()?.host);
                Some(host_port::join(host, port(member.ports)))
            });
            let most = if virtual_ip.is_some() { 1 } else { usize::MAX };
            let hosts = hosts.take(most).collect::<Vec<_>>().join(",");
            let tls = match (needs_tls, options.is_empty()) {
                (false, _) => "",
                (true, true) => "?tls=true",
                (true, false) => "&tls=true",
            };
            format!("{scheme}://USER@{hosts}/DATABASE{options}{tls}")
        };
        let routed = |options| Self {
            read_write: url(|ports| ports.read_write, options),
            read_only: url(|ports| ports.read_only, options),
        };
        match state.topology().clients_find_primary() {
            false => routed(""),
            true if virtual_ip.is_some() => routed("?directConnection=true"),
            // A direct connection can name only one host, whose loss would stop the application.
            true => Self {
                read_write: url(|ports| ports.database, ""),
                read_only: url(|it| it.database, "?readPreference=secondaryPreferred"),
            },
        }
    }
}

/// Why a crash of the primary would put the applications' own data or writes at risk.
pub fn crash_obstacle(status: &crate::Status) -> Option<String> {
    let primary = status.primary.as_ref().map(|name| name.as_str());
    let Some(survival) = &status.survives else { return Some("no primary serves".into()) };
    let mut fatal = survival.not_survived.iter();
    if let Some(failure) = fatal.find(|it| Some(it.name.as_str()) == primary) {
        return Some(format!(
            "the cluster would not survive the loss of its primary: {}",
            failure.why
        ));
    }
    if let Some(operation) = status.operations.first() {
        return Some(format!("an operation is in progress: {}", operation.title()));
    }
    (status.sync.durability == sempre_model::policy::Durability::Async)
        .then(|| "with `durability = async`, a crash loses acknowledged commits".into())
}
