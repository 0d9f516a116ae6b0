//! The warnings of the audit.

use super::Audited;
use anyhow::Result;
use sempre_model::{ClusterState, Condition, MemberId, Warning};
use sempre_mysql::{Flavour, Health, Session};

/// Connections count as nearly exhausted from this share of `max_connections`.
const NEARLY_EXHAUSTED_PERCENT: u64 = 90;

/// Why a new client cannot log in and write on a server that admits clients.
pub(crate) fn not_writable(health: &Health) -> Option<String> {
    if let Some(setting) = health.read_only_by {
        return Some(format!("`{setting}` is on; switch it off with `SET GLOBAL {setting} = OFF`"));
    }
    (health.connections >= health.max_connections)
        .then(|| "all connections are in use (`max_connections`)".into())
}

/// Why a member of a Galera group refuses its clients, although it reports that it is ready.
pub(crate) async fn rejected_queries(
    state: &ClusterState,
    session: &mut Session,
) -> Result<Option<String>> {
    if state.topology().has_standbys() || session.flavour() != Flavour::Mariadb {
        return Ok(None);
    }
    let found = session.query("SELECT @@global.wsrep_reject_queries").await?;
    Ok((found.value() != "NONE").then(|| {
        "`wsrep_reject_queries` is set; end that with `SET GLOBAL wsrep_reject_queries = NONE`"
            .into()
    }))
}

/// The warning for [`rejected_queries`] on a member that is not the primary.
pub(crate) fn rejecting_member(me: &MemberId, why: &str) -> Warning {
    Condition::ParameterOverridden.of_part(me, "wsrep_reject_queries").warning(
        format!("{me} rejects the queries of its clients"),
        why,
        format!("Set it back, or give {me} the tags `no_route` and `never_primary` meanwhile."),
    )
}

/// The warning for a primary whose commits no connected standby acknowledges.
pub(crate) fn waiting_commits(me: &MemberId, limit: std::time::Duration) -> Warning {
    Condition::StatementsBlocked.of_part(me, "commits").warning(
        format!("commits on {me} have waited more than {} s", limit.as_secs()),
        "they lack the acknowledgement of a synchronous standby",
        format!(
            "Restore the synchronous standbys. If they already stream, run `sempre restart {me}`."
        ),
    )
}

/// The warning for a Galera member whose sessions did not replicate, until a complete comparison.
pub(crate) fn local_changes(me: &MemberId) -> Warning {
    Condition::ComparisonIncomplete.of(me).warning(
        format!("{me} may have changes that the other members lack"),
        "`SET GLOBAL` changed `wsrep_on` or `wsrep_osu_method`; the agent set it back and disconnected the clients",
        "Run `sempre compare`.",
    )
}

/// A MariaDB server that requires TLS, while this member's router offers none. The router of MySQL
/// always offers it.
pub(crate) fn tls_not_offered(audited: &Audited<'_>) -> Option<Warning> {
    let (instance, state) = (&audited.server.instance, &audited.record);
    let route = &audited.server.config.route;
    let is_offered = instance.flavour() == Flavour::Mysql
        || state.policy.client_tls
        || route.require_tls
        || route.cert_file.is_some()
        || state.data_members().any(|member| member.own_certificate);
    (audited.health.requires_tls && route.enabled && !is_offered).then(|| {
        Condition::TlsNotOffered.of(&instance.me).warning(
            format!("{} refuses routed clients", instance.me),
            "`require_secure_transport` is on, and the router offers no TLS",
            "Run `sempre config set client_tls=true`.",
        )
    })
}

pub(crate) fn connections(me: &MemberId, health: &Health) -> Option<Warning> {
    let limit = health.max_connections;
    (health.connections * 100 >= limit.saturating_mul(NEARLY_EXHAUSTED_PERCENT)).then(|| {
        Condition::ConnectionsNearlyExhausted.of(me).warning(
            format!("connections are nearly exhausted on {me}"),
            format!(
                "at least {NEARLY_EXHAUSTED_PERCENT} % of `max_connections` ({limit}) are in use"
            ),
            "Close idle connections, or raise `max_connections` with `sempre config edit`.",
        )
    })
}

pub(crate) fn delay(me: &MemberId, delay_s: u64) -> Option<Warning> {
    (delay_s > 0).then(|| {
        Condition::ReplicationDelaySet.of(me).warning(
            format!("{me} has a replication delay of {delay_s} s"),
            "a change of primary removes the delay, and waits until the backlog is applied",
            format!("Remove the delay with `sempre restart {me}`."),
        )
    })
}

/// Savepoints in a MySQL group whose members all take writes.
pub(crate) async fn savepoints(
    audited: &Audited<'_>,
    session: &mut Session,
) -> Result<Option<Warning>> {
    let me = &audited.server.instance.me;
    let applies = audited.record.policy.write_anywhere && session.flavour() == Flavour::Mysql;
    Ok((applies && session.has_set_savepoints().await?).then(|| {
        Condition::GroupSavepoints.of(me).warning(
            format!("clients set savepoints on {me}, and `write_anywhere` is on"),
            "if such a transaction conflicts with one on another member, MySQL can commit it on the other members only",
            "Run `sempre config set write_anywhere=false`, and then `sempre compare`.",
        )
    }))
}

/// Cluster parameters that the server refused, or that `SET GLOBAL` has overridden.
pub(crate) async fn parameters(
    audited: &Audited<'_>,
    session: &mut Session,
) -> Result<Vec<Warning>> {
    let me = &audited.server.instance.me;
    let wanted = &audited.server.parameters(&audited.record);
    let outcome = audited.server.configuration.outcome();
    let refused = outcome.refused.iter().filter(|(name, _)| wanted.contains_key(name));
    let mut warnings: Vec<_> = refused
        .map(|(name, why)| {
            let what = format!("the parameter `{name}` is not in effect on {me}");
            Condition::ParameterRefused.of_part(me, name).warning(
                what,
                why,
                "Correct or remove it with `sempre config edit`.",
            )
        })
        .collect();
    // The agent raises the limit for a moment when it is reached.
    let is_full = audited.health.connections >= audited.health.max_connections;
    for (name, now) in session.overridden(&outcome, wanted).await? {
        if name != "max_connections" || !is_full {
            warnings.push(Condition::ParameterOverridden.of_part(me, &name).warning(
                format!("the parameter `{name}` is overridden on {me}"),
                format!(
                    "`SET GLOBAL` changed it to `{now}`; the configured value is `{}`",
                    wanted[&name]
                ),
                "Set it back, or change it for all members with `sempre config edit`.",
            ));
        }
    }
    Ok(warnings)
}
