//! The route table, from which both the router and the OpenAPI document are built.
//!
//! An entry has a summary, a method, its paths, an access rule, a handler and a description of its
//! request and responses. The descriptions use the builders of the `openapi` module and are compiled
//! only into the test that generates the document.

use super::{
    Gateway, actions, health, patroni, patroni_config, requests, restart,
    rule::{
        Rule::{Private, Public, Read, Token},
        enforce,
    },
    v1,
};
use axum::{
    Router,
    middleware::from_fn_with_state,
    routing::{delete, get, options, patch, post, put},
};
use sempre_model::access::Role::{Admin, Operator, Viewer};

macro_rules! routes {
    ($(
        $(#[doc = $summary:literal])+
        $method:ident $($path:literal)+ => $rule:expr, $handler:path, $operation:expr;
    )*) => {
        /// Every method and path. `get` includes `HEAD`.
        pub const ROUTES: &[(&str, &str)] = &[$($((stringify!($method), $path)),+),*];

        pub(super) fn router(gateway: &Gateway) -> Router {
            let guard = |rule| from_fn_with_state((gateway.clone(), rule), enforce);
            Router::new()
                $($(.route($path, $method($handler).route_layer(guard($rule))))+)*
                .fallback(super::not_found)
                .method_not_allowed_fallback(super::wrong_method)
        }

        #[cfg(test)]
        pub(super) fn describe() -> Vec<super::openapi::Route> {
            use super::openapi::{Route, external::*, operation::*};
            use crate::{Clients, Status, action::*, backup::*, responses::*};
            vec![$(Route {
                method: stringify!($method),
                paths: &[$($path),+],
                summary: concat!($($summary),+).trim(),
                rule: $rule,
                operation: $operation,
            }),*]
        }
    };
}

routes! {
    /// Checks that this member holds the lease and that its database accepts writes.
    get "/" "/primary" "/master" "/read-write" => Public, health::check, check();
    /// Checks that this member holds the lease of the current generation, or is the standby leader.
    get "/leader" => Public, health::check, check();
    /// Checks that this member is the standby leader of a standby site, and that its database runs.
    get "/standby-leader" "/standby_leader" => Public, health::check, check();
    /// Checks that this member is a running standby without the `no_route` tag, and that its
    /// replay is neither paused nor delayed.
    get "/replica" => Public, health::check, standby_check();
    /// Checks that this member passes `/primary` or `/replica`.
    get "/read-only" => Public, health::check, standby_check();
    /// Checks that this member passes `/primary` or `/sync`.
    get "/read-only-sync" "/read-only-synchronous" => Public, health::check, standby_check();
    /// Checks that this member passes `/primary` or `/quorum`.
    get "/read-only-quorum" => Public, health::check, standby_check();
    /// Checks that this member passes `/replica` and is in the sync set, with durability `sync`.
    get "/sync" "/synchronous" => Public, health::check, standby_check();
    /// Checks that this member passes `/replica` and is in the sync set, with durability `quorum`.
    get "/quorum" => Public, health::check, standby_check();
    /// Checks that this member passes `/replica` and is not in the sync set.
    get "/async" "/asynchronous" => Public, health::check, standby_check();
    /// Checks that the database is running.
    get "/health" => Public, health::check, check().tag_filter();
    /// Checks that the agent's control loop is running, or that the cluster is paused.
    get "/liveness" => Public, health::check_code, check().without_bodies();
    /// Checks that this member holds the lease, or is a standby that streams within `lag`.
    get "/readiness" => Public, health::check_code, check().without_bodies()
        .query("lag", "string", "The maximum lag, such as `16MB`. The default is `max_lag_bytes`.")
        .query("mode", "string", "`apply` (default) measures replay lag, `write` receive lag.");
    /// Runs the same check as `GET` and returns only the status code.
    options "/" "/primary" "/master" "/read-write" "/leader" "/standby-leader" "/standby_leader"
        "/replica" "/read-only" "/read-only-sync" "/read-only-synchronous" "/read-only-quorum"
        "/sync" "/synchronous" "/quorum" "/async" "/asynchronous" "/health" "/liveness"
        "/readiness" => Public, health::check_code, check().without_bodies();

    /// Returns the state of this member in Patroni's format.
    get "/patroni" => Read, patroni::patroni, read().object(200, "The member.");
    /// Returns the members in Patroni's format.
    get "/cluster" => Read, patroni::cluster, read().object(200, "The cluster.");
    /// Returns the timeline history in Patroni's format.
    get "/history" => Read, patroni::history, read()
        .tuples(200, "Timeline, position, cause, time and new primary.");
    /// Returns the Prometheus metrics.
    get "/metrics" => Public, patroni::metrics, read().text(200, "Prometheus text format 0.0.4.");
    /// Returns the cluster configuration in Patroni's format.
    get "/config" => Read, patroni_config::get_config, read().object(200, "The configuration.");
    /// Changes the configuration keys that the request contains.
    patch "/config" => Token(Operator), patroni_config::patch_config, patroni_config_change();
    /// Like `PATCH`, but a `parameters` object also resets the parameters that it omits.
    put "/config" => Token(Operator), patroni_config::put_config, patroni_config_change();
    /// Performs or schedules a switchover.
    post "/switchover" => Token(Operator), actions::switchover, patroni_primary_change()
        .body::<PatroniSwitchover>()
        .text(202, "The switchover is scheduled.")
        .text(422, "The time is invalid or in the past.");
    /// Cancels a scheduled switchover.
    delete "/switchover" => Token(Operator), actions::cancel_switchover, patroni_action()
        .text(200, "The switchover was cancelled.")
        .text(404, "No switchover is scheduled.")
        .text(409, "The cluster state changed concurrently.");
    /// Performs a manual failover. With `leader`, performs a switchover instead.
    post "/failover" => Token(Operator), actions::failover,
        patroni_primary_change().body::<PatroniFailover>();
    /// Restarts this member's database, immediately or at a scheduled time, if the conditions hold.
    post "/restart" => Token(Operator), restart::restart, patroni_action()
        .body::<PatroniRestart>()
        .text(200, "The database was restarted.")
        .text(202, "The restart is scheduled.")
        .text(400, "The request is invalid, or the time has no time zone.")
        .text(409, "Another restart of this member is already scheduled.")
        .text(412, "The current cluster state does not allow it.")
        .text(422, "The time is invalid or in the past.")
        .text(500, "A restart cannot be scheduled while the cluster is paused.")
        .text(503, "The conditions are not met, or the restart made no progress for 60 s.");
    /// Cancels the scheduled restart of this member.
    delete "/restart" => Token(Operator), restart::cancel_restart, patroni_action()
        .text(200, "The restart was cancelled.")
        .text(404, "No restart is scheduled.")
        .text(412, "The current cluster state does not allow it.")
        .text(503, "The cluster has no quorum, or the request timed out.");
    /// Reloads this member's config file.
    post "/reload" => Token(Operator), actions::reload, patroni_action()
        .text(202, "The configuration was reloaded.")
        .text(503, "The reload failed.");
    /// Replaces this member's data with a clone of another member.
    post "/reinitialize" => Token(Admin), actions::reinitialize, patroni_action()
        .text(200, "Reinitialization started.")
        .text(503, "The request was refused. The body gives the reason.");

    /// Returns the cluster status and its warnings, as this member sees them.
    get "/v1/status" => Read, v1::status, read().json::<Status>(200, "The status.");
    /// Returns the changes of primary.
    get "/v1/history" => Read, v1::history, read().json::<History>(200, "The history.");
    /// Returns how many transactions the members' routers have replayed, and how many have failed.
    get "/v1/replays" => Read, v1::replays, read()
        .query("since_unix_ms", "integer", "Count only from this time on.")
        .json::<crate::replays::Replays>(200, "The counts for each change of primary.");
    /// Returns the long operations in progress, and the outcomes of earlier ones.
    get "/v1/operations" => Read, v1::operations, read()
        .json::<crate::operations::OperationList>(200, "The operations.");
    /// Cancels a long operation, or registers a rolling restart.
    post "/v1/operations" => Token(Operator), v1::act,
        action().body::<crate::operations::OperationRequest>();
    /// Returns the event log, and optionally waits for a new event.
    get "/v1/events" => Read, v1::events, long_poll()
        .query("after", "integer", "Return only events with a higher sequence number.")
        .json::<Events>(200, "The events.");
    /// Returns the policy, database parameters, `pg_hba.conf` rules and pending restarts.
    get "/v1/config" => Read, v1::get_config, read().json::<Config>(200, "The configuration.");
    /// Changes the policy, database parameters or `pg_hba.conf` rules atomically.
    patch "/v1/config" => Token(Operator), v1::patch_config, config_change()
        .body::<ConfigChange>()
        .json::<Config>(200, "The new configuration.");
    /// Returns the OpenAPI document.
    get "/v1/openapi.json" => Read, v1::openapi, read().object(200, "An OpenAPI 3.1 document.");
    /// Lists the backups and recovery windows of the repositories.
    get "/v1/backups" => Read, requests::list_backups, read()
        .query("repository", "string", "List only this repository.")
        .json::<crate::backup::responses::BackupList>(200, "The contents of the repositories.")
        .repository_errors();
    /// Runs the backup operation that `do` selects.
    post "/v1/backups" => Token(Viewer), requests::backups, change()
        .body::<BackupRequest>()
        .json::<serde_json::Value>(200, "The result, whose format depends on the operation.")
        .repository_errors();
    /// Returns the known differences between the members' data.
    get "/v1/compare" => Read, requests::comparisons, read()
        .json::<sempre_model::compare::Comparisons>(200, "The stored results.");
    /// Starts a comparison of the members' data, or returns its progress.
    post "/v1/compare" => Token(Operator), requests::compare, change()
        .body::<crate::compare::CompareRequest>()
        .json::<crate::compare::CompareReport>(200, "The progress or the result.");
    /// Starts a scrub on members. The status shows its progress and its result.
    post "/v1/scrub" => Token(Operator), requests::scrub, change()
        .body::<crate::scrub::ScrubRequest>()
        .json::<crate::scrub::ScrubsStarted>(200, "The scrub of each member.");
    /// Lists the reports of recovery plans that this member has received.
    get "/v1/plans" => Read, requests::plan_reports, read()
        .json::<crate::plan::PlanReports>(200, "The reports.");
    /// Stores the report of a recovery plan on this member. It replaces a report with the same ID.
    post "/v1/plans" => Token(Admin), requests::add_plan_report, change()
        .body::<crate::plan::PlanReport>()
        .object(200, "The report was stored.");
    /// Runs a step of a major upgrade of PostgreSQL.
    post "/v1/upgrade" => Token(Admin), requests::upgrade, change()
        .body::<crate::upgrade::UpgradeRequest>()
        .json::<crate::upgrade::UpgradeState>(200, "The state of the upgrade.");
    /// Returns the roles of both sites and the lag between them.
    get "/v1/site" => Read, requests::site_status, read()
        .json::<crate::site::SiteStatus>(200, "The status of the sites.");
    /// Issues a site token, or requests a site switchover, a site failover or the removal of a site.
    post "/v1/site" => Token(Operator), requests::site, change()
        .body::<crate::site::SiteRequest>()
        .json::<crate::site::SiteAnswer>(200, "The request was accepted.");
    /// Requests or schedules a switchover.
    post "/v1/switchover" => Token(Operator), v1::act, action().body::<SwitchoverBody>();
    /// Cancels a switchover that has not started.
    delete "/v1/switchover" => Token(Operator), v1::cancel_switchover, action();
    /// Requests a manual failover.
    post "/v1/failover" => Token(Operator), v1::act, action().body::<FailoverBody>();
    /// Pauses automatic failover and scheduled jobs.
    post "/v1/pause" => Token(Operator), v1::act, action().body::<EmptyBody>();
    /// Resumes automatic failover and scheduled jobs.
    post "/v1/resume" => Token(Operator), v1::act, action().body::<EmptyBody>();
    /// Enables or disables maintenance mode.
    post "/v1/maintenance" => Token(Operator), v1::act, action().body::<MaintenanceBody>();
    /// Runs the operation on the tie-breaker that `do` selects.
    post "/v1/tie-breaker" => Token(Operator), v1::act,
        action().body::<crate::tie_breaker::TieBreakerRequest>();
    /// Restarts a member's database, immediately or at a scheduled time.
    post "/v1/restart" => Token(Operator), v1::act, action().body::<RestartBody>();
    /// Cancels the scheduled restart of a member.
    delete "/v1/restart" => Token(Operator), v1::cancel_restart, action().body::<MemberBody>();
    /// Reloads this member's config file and its database's configuration.
    post "/v1/reload" => Token(Operator), v1::act, action().body::<EmptyBody>();
    /// Runs the operation on webhooks that `do` selects.
    post "/v1/webhooks" => Token(Viewer), v1::act,
        action().body::<crate::webhook::WebhookRequest>();
    /// Replaces a member's data with a clone or a restored backup.
    post "/v1/reinit" => Token(Admin), v1::act, action().body::<ReinitBody>();
    /// Describes what would stop working without a member.
    get "/v1/remove" => Read, v1::removal_effects, read()
        .query("member", "string", "The member.")
        .object(200, "An object whose field `effects` lists sentences.");
    /// Removes a member from the cluster.
    post "/v1/remove" => Token(Admin), v1::act, action().body::<RemoveBody>();
    /// Issues a single-use join token and returns it in `data`.
    post "/v1/token" => Token(Admin), v1::act, action().body::<TokenBody>();
    /// Starts, continues or cancels a rotation of secrets. The members complete it by themselves.
    post "/v1/rotate" => Token(Admin), v1::act, action().body::<crate::rotation::RotateBody>();
    /// Returns the progress of the rotation of secrets.
    get "/v1/rotation" => Read, v1::rotation, read()
        .json::<crate::rotation::RotationStatus>(200, "The progress.");
    /// Lists the tokens, without their secrets.
    get "/v1/access" => Private(Admin), v1::tokens, read()
        .authenticated()
        .json::<crate::access::TokenList>(200, "The tokens.");
    /// Creates or revokes a named token.
    post "/v1/access" => Private(Admin), v1::act, action().body::<crate::access::AccessRequest>();
    /// Returns the changes, the reads of secrets, and the refused requests.
    get "/v1/audit" => Private(Viewer), v1::audit, read()
        .authenticated()
        .json::<crate::audit::AuditLog>(200, "The audit log.");
    /// Returns this member's status, events, configuration and recent logs, without secrets.
    get "/v1/support" => Private(Admin), v1::support, read()
        .authenticated()
        .json::<crate::support::MemberFiles>(200, "The files for a support bundle.");
    /// Returns the connection strings for applications.
    get "/v1/applications" => Private(Viewer), v1::connection_strings, read()
        .authenticated()
        .json::<crate::application::ConnectionStrings>(200, "The connection strings.");
    /// Creates an application's user and database, or performs a step of a failover drill.
    post "/v1/applications" => Private(Admin), v1::act, action()
        .body::<crate::application::ApplicationRequest>();
    /// Returns this member's newest search for mistakes or restore of a table.
    get "/v1/undo" => Private(Admin), v1::undo, read()
        .authenticated()
        .json::<crate::undo::UndoState>(200, "The job and the mistakes.");
    /// Starts or cancels such a job on this member.
    post "/v1/undo" => Private(Admin), v1::act, action().body::<crate::undo::UndoRequest>();

    /// Returns the routing table, and optionally waits for a newer one.
    get "/v1/route" => Public, v1::route, long_poll()
        .query("after", "integer", "The version of the table that the caller has.")
        .query("warming", "boolean", "The caller is still connecting to a switchover target.")
        .query("router", "integer", "The random ID of a router that has applied table `after`.")
        .query("closed", "string", "The database ports that the router does not reach, as JSON.")
        .object(200, "The routing table.");
    /// Checks that this member is currently the serving primary of a generation. A new primary
    /// responds after the declared replays.
    get "/v1/route/verify" => Public, v1::verify_route, lookup()
        .required("generation", "integer", "The generation to check.")
        .query("replay", "boolean", "The connection is for a replay, which does not wait.")
        .json::<PrimaryCheck>(200, "This member is the serving primary.")
        .json::<PrimaryCheck>(503, "This member is not the serving primary.");
    /// Takes a router's notice that it has transactions to replay, or that it has finished.
    get "/v1/route/declare" => Public, v1::declare, lookup()
        .required("router", "integer", "A random number that identifies the router.")
        .required("serial", "integer", "A number that increases with each notice.")
        .query("lost", "integer", "The generation of the lost primary. Absent after the replays.")
        .object(200, "The notice was taken.");
    /// Reports whether a replay that has just ended came before all other work on this primary.
    get "/v1/route/confirmed" => Public, v1::confirmed, lookup()
        .required("lost", "integer", "The generation of the lost primary.")
        .query("transaction", "integer", "The ID of the PostgreSQL transaction on that primary.")
        .json::<ConfirmedReplay>(200, "The answer.");
    /// Looks up, on the current primary, a MariaDB or MySQL transaction whose COMMIT got no
    /// response.
    get "/v1/route/committed" => Public, v1::committed, lookup()
        .required("trace", "string", "The commit marker in the binary log, in hexadecimal.")
        .required("generation", "integer", "The generation in which the COMMIT was sent.")
        .required("age_ms", "integer", "The time since the COMMIT was sent.")
        .json::<CommitStatus>(200, "The outcome, if it is known.");
    /// Reports whether a PostgreSQL backend is waiting for synchronous standbys. Routers do not
    /// forward cancel requests to such a backend.
    get "/v1/route/waiting" => Public, v1::waiting, lookup()
        .required("process", "integer", "The process ID of the backend.")
        .json::<SyncWait>(200, "The state, if it is known.");
    /// Reports whether a value of a PostgreSQL sequence had reached this member before its
    /// promotion. Routers keep only such values when they replay a transaction.
    get "/v1/route/reserved" => Read, v1::reserved, read()
        .required("generation", "integer", "The generation of the primary that issued the value.")
        .required("database", "integer", "The OID of the database.")
        .required("sequence", "integer", "The OID of the sequence.")
        .required("value", "integer", "The value.")
        .json::<ReservedValue>(200, "The answer.");
    /// Returns this member's `pg_hba.conf` rules, which standalone routers apply to their clients.
    get "/v1/route/access" => Read, v1::access, read()
        .query("user", "string", "Return only the rules that match this role.")
        .query("database", "string", "The database of the login. The default is the role's name.")
        .query("replication", "string", "`true` for a physical replication connection.")
        .json::<AccessReport>(200, "The rules, without their options.");
    /// Lists the clients of this member's routed ports, with their addresses and backends.
    get "/v1/route/clients" => Token(Viewer), v1::clients, read()
        .authenticated()
        .json::<Clients>(200, "The clients.");
}
