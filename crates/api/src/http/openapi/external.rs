//! Schemas of bodies that have no derivable type in this crate.
//!
//! Patroni's requests are parsed key by key, to reproduce its status codes. The agent supplies
//! the access rules as untyped JSON.
#![allow(dead_code)] // Only the schemas of these types are used.

use sempre_model::restart::WantedRole;
use utoipa::{
    ToSchema,
    openapi::{ObjectBuilder, Type, schema::SchemaType},
};

/// The body of an error response.
#[derive(ToSchema)]
pub struct Failure {
    /// The error.
    error: Error,
}

/// An error with its cause and advice.
#[derive(ToSchema)]
pub struct Error {
    /// The error code, such as `SEMPRE-0042`.
    #[schema(pattern = "^SEMPRE-[0-9]{4}$")]
    code: String,
    /// The operation that failed.
    what: String,
    /// The cause.
    why: String,
    /// The recommended action.
    next: String,
}

/// A switchover request in Patroni's format.
#[derive(ToSchema)]
pub struct PatroniSwitchover {
    /// The current primary.
    leader: String,
    /// The new primary. The default is the best standby.
    candidate: Option<String>,
    /// The earliest start time, with a time zone. The default is now.
    #[schema(format = DateTime)]
    scheduled_at: Option<String>,
}

/// A failover request in Patroni's format.
#[derive(ToSchema)]
pub struct PatroniFailover {
    /// The member to promote.
    candidate: String,
    /// The current primary. If it is given, the request is a switchover.
    leader: Option<String>,
    /// Promote the candidate even if acknowledged commits are lost. Patroni has no such key.
    #[schema(default = false)]
    allow_data_loss: Option<bool>,
}

/// A restart request in Patroni's format.
#[derive(ToSchema)]
pub struct PatroniRestart {
    /// Restart only if a changed parameter requires it.
    #[schema(required = false)]
    restart_pending: bool,
    /// Restart only if the member has this role.
    #[schema(required = false)]
    role: WantedRole,
    /// Restart only if the server is older than this version, such as `15.2`.
    #[schema(required = false)]
    postgres_version: String,
    #[schema(required = false, schema_with = timeout_schema)]
    timeout: String,
    /// The earliest start time, at which the conditions are evaluated. A restart that cannot start
    /// within 5 minutes of this time is dropped.
    #[schema(required = false, format = DateTime)]
    schedule: String,
}

fn timeout_schema() -> ObjectBuilder {
    ObjectBuilder::new()
        .schema_type(SchemaType::from_iter([Type::Number, Type::String]))
        .description(Some("A positive number of seconds. It is displayed and has no other effect."))
}

/// A member's client authentication rules.
#[derive(ToSchema)]
pub struct AccessReport {
    /// The responding member.
    member: String,
    /// The rules. Null if the database did not respond.
    access: Option<Access>,
}

/// The logins that a PostgreSQL server allows.
#[derive(ToSchema)]
pub struct Access {
    /// The rules that match the login, or all rules if the request named no user.
    rules: Vec<AccessRule>,
    /// The routed port on which the member relays delegated logins, if its server accepts them.
    relay_port: Option<u16>,
    /// A value that changes with any role, membership, database, default setting or reload.
    version: String,
    /// The databases that a command such as DROP DATABASE needs without connections.
    locked_databases: Vec<String>,
}

/// A rule of `pg_hba.conf`.
#[derive(ToSchema)]
pub struct AccessRule {
    /// The connection type, such as `local`, `host` or `hostssl`.
    kind: String,
    /// The networks that the rule matches.
    networks: Vec<String>,
    /// The host name or host name suffix that the rule matches.
    host_name: Option<String>,
    /// The authentication method.
    method: String,
    /// Equal for rules with equal options. 0 means no options.
    options: usize,
    /// Equal for rules with equal database and user fields. 0 means `all all`.
    subject: usize,
}
