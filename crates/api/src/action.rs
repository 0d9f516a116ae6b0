//! Operator actions and their encoding as HTTP requests.

mod details;

pub use details::{Details, ListedWebhook};

use crate::{
    codes::{self, ActionError},
    webhook::WebhookRequest,
};
use sempre_model::{
    MemberId,
    drain::Patience,
    restart::{RestartConditions, ScheduledRestart},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// The maximum lifetime of a join token (30 days).
pub const TOKEN_TTL_MAX_SECONDS: u64 = 30 * 24 * 3600;
/// The default lifetime of a join token.
pub const TOKEN_TTL_SECONDS: u64 = 3600;

/// An action that an operator requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Performs a planned change of primary.
    Switchover {
        /// The new primary. The default is the best standby.
        to: Option<MemberId>,
        /// The earliest start time. The default is now.
        at_unix_ms: Option<u64>,
        /// How it treats the work that it would interrupt.
        patience: Patience,
    },
    /// Cancels a switchover that has not started.
    CancelSwitchover,
    /// Performs a manual failover.
    Failover {
        /// The member to promote.
        to: MemberId,
        /// Promote it even if acknowledged commits are lost.
        allow_data_loss: bool,
    },
    /// Pauses automatic failover and scheduled jobs.
    Pause,
    /// Resumes automatic failover and scheduled jobs.
    Resume,
    /// Enables or disables maintenance mode.
    Maintenance {
        /// Whether to enable it.
        on: bool,
        /// Disable it although the primary's agent is unreachable. This confirms that the primary
        /// is down.
        force: bool,
    },
    /// Restarts a member's database.
    Restart {
        /// The member.
        member: MemberId,
    },
    /// Schedules a restart.
    ScheduleRestart {
        /// The member.
        member: MemberId,
        /// The time and the conditions.
        wish: ScheduledRestart,
    },
    /// Cancels a scheduled restart.
    CancelRestart {
        /// The member.
        member: MemberId,
    },
    /// Reloads the config file and the database's configuration, on this member only.
    Reload,
    /// Replaces a member's data with a clone or a restored backup.
    Reinit {
        /// The member.
        member: MemberId,
        /// The repository to restore from, instead of cloning a member. Empty selects the only one.
        from_backup: Option<String>,
    },
    /// Removes a member from the cluster.
    Remove {
        /// The member.
        member: MemberId,
        /// Remove it even if it is the primary or the quorum is at risk.
        force: bool,
    },
    /// Manages the webhooks.
    Webhook(WebhookRequest),
    /// Changes policy keys. [`crate::apply_policy_changes`] parses the values.
    SetPolicy(Vec<(String, String)>),
    /// Changes database parameters. `None` resets one to the server's default.
    SetParameters(BTreeMap<String, Option<String>>),
    /// Replaces the client rules of `pg_hba.conf`.
    SetHba(Vec<String>),
    /// Applies several changes of the configuration or the pause atomically.
    Together(Vec<Action>),
    /// Issues a single-use join token, which is returned in [`Done::data`].
    IssueToken {
        /// The lifetime of the token.
        ttl_seconds: u64,
    },
    /// Starts, continues or cancels a rotation of secrets.
    Rotate(crate::rotation::RotateBody),
    /// Cancels a long operation, or registers a rolling restart.
    Operation(crate::operations::OperationRequest),
    /// Adds or removes a named token.
    Access(crate::access::AccessRequest),
    /// Sets, tests or removes the tie-breaker.
    TieBreaker(crate::tie_breaker::TieBreakerRequest),
    /// Creates an application's account, or performs a step of a failover drill.
    Application(crate::application::ApplicationRequest),
    /// Starts or cancels a search for mistakes, or the restore of a table.
    Undo(crate::undo::UndoRequest),
}

/// The result of an action.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Done {
    /// A description of the result.
    pub message: String,
    /// The version of the cluster state that contains the change, or 0 if the state did not change.
    #[serde(default)]
    pub version: u64,
    /// The ID of the long operation that the request has begun.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operation: Option<u64>,
    /// What the change puts at risk. The message repeats them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Machine-readable details. For a join token, an object with `token` and `expires_unix_ms`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Value)]
    pub data: Option<Details>,
}

impl Done {
    /// A result that has only a message.
    pub fn said(message: impl Into<String>) -> Self {
        Self { message: message.into(), ..Self::default() }
    }

    /// The token that the action has issued.
    pub fn token(&self) -> Option<&str> {
        match self.data.as_ref()? {
            Details::AccessToken { token, .. } | Details::JoinToken { token, .. } => Some(token),
            _ => None,
        }
    }
}

/// A switchover request.
#[derive(Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct SwitchoverBody {
    /// The new primary. The default is the best standby.
    to: Option<MemberId>,
    /// The earliest start time. The default is now.
    at_unix_ms: Option<u64>,
    /// Do not wait for long transactions, or for sessions that cannot migrate.
    force: bool,
}

/// A request for a manual failover.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct FailoverBody {
    /// The member to promote.
    to: MemberId,
    /// Promote it even if acknowledged commits are lost.
    #[serde(default)]
    #[schema(default = false)]
    allow_data_loss: bool,
}

/// A request to enable or disable maintenance mode.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct MaintenanceBody {
    /// Whether to enable maintenance mode.
    on: bool,
    /// With `on` false: confirms that the primary's host is down.
    #[serde(default)]
    force: bool,
}

/// A request to cancel a scheduled restart.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct MemberBody {
    /// The member whose restart is cancelled.
    member: MemberId,
}

/// A request to reinitialize a member.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ReinitBody {
    /// The member whose data is replaced.
    member: MemberId,
    /// The repository to restore from, instead of cloning a member. Empty selects the only one.
    from_backup: Option<String>,
}

/// A request for an immediate or scheduled restart.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RestartBody {
    /// The member whose database is restarted.
    member: MemberId,
    /// The earliest start time. Without it, the restart is immediate and unconditional.
    at_unix_ms: Option<u64>,
    /// The conditions that must hold at the scheduled time.
    #[serde(default)]
    only_if: RestartConditions,
    /// Stored and displayed, with no other effect.
    timeout_seconds: Option<u64>,
}

impl RestartBody {
    fn action(self) -> Action {
        let Self { member, at_unix_ms, only_if, timeout_seconds } = self;
        match at_unix_ms {
            None => Action::Restart { member },
            Some(at_unix_ms) => {
                let wish = ScheduledRestart { at_unix_ms, only_if, timeout_seconds };
                Action::ScheduleRestart { member, wish }
            }
        }
    }
}

/// A request to remove a member.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RemoveBody {
    /// The member to remove.
    member: MemberId,
    /// Remove it even if it is the primary or the quorum is at risk.
    #[serde(default)]
    #[schema(default = false)]
    force: bool,
}

/// A request for a join token.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct TokenBody {
    /// The lifetime of the token.
    #[schema(minimum = 1, maximum = 2_592_000)]
    ttl_seconds: u64,
}

impl Default for TokenBody {
    fn default() -> Self {
        Self { ttl_seconds: TOKEN_TTL_SECONDS }
    }
}

/// A request without parameters. The body may also be omitted.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct EmptyBody {}

/// A change of the configuration. Omitted keys keep their values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ConfigChange {
    /// Policy keys. A value is a number, a boolean, or a string such as `2s` or `16MB`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub policy: BTreeMap<String, Value>,
    /// Database parameters. Null resets one to the server's default.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub parameters: BTreeMap<String, Value>,
    /// The complete list of client rules for `pg_hba.conf`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hba: Option<Vec<String>>,
}

impl ConfigChange {
    /// The actions that apply the change, in execution order.
    pub fn actions(&self) -> Result<Vec<Action>, ActionError> {
        let mut actions = Vec::new();
        if !self.policy.is_empty() {
            let changes = self
                .policy
                .iter()
                .map(|(key, value)| Ok((key.clone(), plain(key, value)?)))
                .collect::<Result<_, ActionError>>()?;
            actions.push(Action::SetPolicy(changes));
        }
        if !self.parameters.is_empty() {
            let parameters = self
                .parameters
                .iter()
                .map(|(name, value)| match value {
                    Value::Null => Ok((name.clone(), None)),
                    value => Ok((name.clone(), Some(plain(name, value)?))),
                })
                .collect::<Result<_, ActionError>>()?;
            actions.push(Action::SetParameters(parameters));
        }
        if let Some(lines) = &self.hba {
            actions.push(Action::SetHba(lines.clone()));
        }
        Ok(actions)
    }
}

/// Converts a JSON scalar to the text that the database and the policy parser accept.
fn plain(key: &str, value: &Value) -> Result<String, ActionError> {
    match value {
        Value::String(text) => Ok(text.clone()),
        Value::Number(number) => Ok(number.to_string()),
        Value::Bool(flag) => Ok(if *flag { "on" } else { "off" }.to_owned()),
        other => Err(codes::BAD_REQUEST
            .error(
                format!("`{key}` was not changed"),
                format!("{other} is not a string, a number or a boolean"),
            )
            .next("Send a single value, such as \"2s\", 100 or true.")),
    }
}

impl Action {
    /// The HTTP method, path and body that request this action.
    pub fn to_request(&self) -> (&'static str, &'static str, Value) {
        match self {
            Action::Switchover { to, at_unix_ms, patience } => {
                let mut body = json!({"to": to, "at_unix_ms": at_unix_ms});
                if *patience == Patience::Force {
                    body["force"] = true.into();
                }
                ("POST", "/v1/switchover", body)
            }
            Action::CancelSwitchover => ("DELETE", "/v1/switchover", Value::Null),
            Action::Failover { to, allow_data_loss } => {
                ("POST", "/v1/failover", json!({"to": to, "allow_data_loss": allow_data_loss}))
            }
            Action::Rotate(body) => ("POST", "/v1/rotate", json!(body)),
            Action::Operation(request) => ("POST", "/v1/operations", json!(request)),
            Action::TieBreaker(request) => ("POST", "/v1/tie-breaker", json!(request)),
            Action::Access(request) => ("POST", "/v1/access", json!(request)),
            Action::Application(request) => ("POST", "/v1/applications", json!(request)),
            Action::Undo(request) => ("POST", "/v1/undo", json!(request)),
            Action::Pause => ("POST", "/v1/pause", json!({})),
            Action::Resume => ("POST", "/v1/resume", json!({})),
            Action::Maintenance { on, force } => {
                ("POST", "/v1/maintenance", json!({"on": on, "force": force}))
            }
            Action::Restart { member } => ("POST", "/v1/restart", json!({"member": member})),
            Action::ScheduleRestart { member, wish } => (
                "POST",
                "/v1/restart",
                json!({
                    "member": member,
                    "at_unix_ms": wish.at_unix_ms,
                    "only_if": wish.only_if,
                    "timeout_seconds": wish.timeout_seconds,
                }),
            ),
            Action::CancelRestart { member } => {
                ("DELETE", "/v1/restart", json!({"member": member}))
            }
            Action::Reload => ("POST", "/v1/reload", json!({})),
            Action::Reinit { member, from_backup } => {
                ("POST", "/v1/reinit", json!({"member": member, "from_backup": from_backup}))
            }
            Action::Remove { member, force } => {
                ("POST", "/v1/remove", json!({"member": member, "force": force}))
            }
            Action::Webhook(request) => ("POST", "/v1/webhooks", json!(request)),
            Action::SetPolicy(changes) => {
                let policy: BTreeMap<_, _> = changes.iter().cloned().collect();
                ("PATCH", "/v1/config", json!({"policy": policy}))
            }
            Action::SetParameters(parameters) => {
                ("PATCH", "/v1/config", json!({"parameters": parameters}))
            }
            Action::SetHba(lines) => ("PATCH", "/v1/config", json!({"hba": lines})),
            Action::Together(actions) => {
                let mut all = serde_json::Map::new();
                for action in actions {
                    if let ("PATCH", _, Value::Object(part)) = action.to_request() {
                        all.extend(part);
                    }
                }
                ("PATCH", "/v1/config", Value::Object(all))
            }
            Action::IssueToken { ttl_seconds } => {
                ("POST", "/v1/token", json!({"ttl_seconds": ttl_seconds}))
            }
        }
    }

    /// Reads the body of `DELETE /v1/restart`.
    pub fn from_cancel_restart(body: Value) -> Result<Self, ActionError> {
        let MemberBody { member } = read("restart cancellation", body)?;
        Ok(Action::CancelRestart { member })
    }

    /// Reads the body of `POST /v1/{name}`. An absent body is an empty object.
    pub fn from_request(name: &str, body: Value) -> Result<Self, ActionError> {
        let body = if body.is_null() { json!({}) } else { body };
        Ok(match name {
            "switchover" => {
                let SwitchoverBody { to, at_unix_ms, force } = read(name, body)?;
                Action::Switchover { to, at_unix_ms, patience: Patience::of(force) }
            }
            "failover" => {
                let FailoverBody { to, allow_data_loss } = read(name, body)?;
                Action::Failover { to, allow_data_loss }
            }
            "maintenance" => {
                let MaintenanceBody { on, force } = read(name, body)?;
                Action::Maintenance { on, force }
            }
            "webhooks" => Action::Webhook(read(name, body)?),
            "operations" => Action::Operation(read(name, body)?),
            "tie-breaker" => Action::TieBreaker(read(name, body)?),
            "access" => Action::Access(read(name, body)?),
            "applications" => Action::Application(read(name, body)?),
            "undo" => Action::Undo(read(name, body)?),
            "rotate" => Action::Rotate(read(name, body)?),
            "restart" => read::<RestartBody>(name, body)?.action(),
            "reinit" => {
                let ReinitBody { member, from_backup } = read(name, body)?;
                Action::Reinit { member, from_backup }
            }
            "remove" => {
                let RemoveBody { member, force } = read(name, body)?;
                Action::Remove { member, force }
            }
            "token" => {
                let ttl_seconds = read::<TokenBody>(name, body)?.ttl_seconds;
                if !(1..=TOKEN_TTL_MAX_SECONDS).contains(&ttl_seconds) {
                    return Err(codes::BAD_REQUEST
                        .error(
                            "no join token was issued",
                            format!("ttl_seconds must be from 1 to {TOKEN_TTL_MAX_SECONDS}"),
                        )
                        .next("Request a lifetime between 1 second and 30 days."));
                }
                Action::IssueToken { ttl_seconds }
            }
            "pause" | "resume" | "reload" => {
                read::<EmptyBody>(name, body)?;
                match name {
                    "pause" => Action::Pause,
                    "resume" => Action::Resume,
                    _ => Action::Reload,
                }
            }
            other => {
                return Err(codes::NO_SUCH_PAGE
                    .error(format!("/v1/{other} does not exist"), "no action has this name"));
            }
        })
    }
}

fn read<T: DeserializeOwned>(name: &str, body: Value) -> Result<T, ActionError> {
    serde_json::from_value(body).map_err(|why| {
        codes::BAD_REQUEST.error(
            format!("the {name} request was rejected"),
            format!("invalid request body: {why}"),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member() -> MemberId {
        MemberId::new("m1").unwrap()
    }

    fn wish() -> ScheduledRestart {
        let only_if = RestartConditions { pending: true, ..RestartConditions::default() };
        ScheduledRestart { at_unix_ms: 7, only_if, timeout_seconds: Some(5) }
    }

    #[test]
    fn actions_round_trip_through_requests() {
        for action in [
            Action::Switchover { to: None, at_unix_ms: Some(7), patience: Default::default() },
            Action::Switchover {
                to: Some(member()),
                at_unix_ms: None,
                patience: Default::default(),
            },
            Action::Failover { to: member(), allow_data_loss: true },
            Action::Pause,
            Action::Resume,
            Action::Maintenance { on: false, force: true },
            Action::Restart { member: member() },
            Action::ScheduleRestart { member: member(), wish: wish() },
            Action::Reload,
            Action::Reinit { member: member(), from_backup: None },
            Action::Reinit { member: member(), from_backup: Some("main".into()) },
            Action::Remove { member: member(), force: true },
            Action::IssueToken { ttl_seconds: 60 },
        ] {
            let (method, path, body) = action.to_request();
            assert_eq!(method, "POST");
            let name = path.strip_prefix("/v1/").unwrap();
            assert!(crate::http::ROUTES.contains(&("post", path)));
            assert_eq!(Action::from_request(name, body), Ok(action));
        }
        let (method, path, body) = Action::CancelRestart { member: member() }.to_request();
        assert_eq!((method, path), ("DELETE", "/v1/restart"));
        let cancel = Action::CancelRestart { member: member() };
        assert_eq!(Action::from_cancel_restart(body), Ok(cancel));
        for action in [
            Action::SetPolicy(vec![("strict".into(), "true".into())]),
            Action::SetParameters([("work_mem".to_owned(), None)].into()),
            Action::SetHba(vec!["host all all all scram-sha-256".into()]),
        ] {
            let (_, _, body) = action.to_request();
            let change: ConfigChange = serde_json::from_value(body).unwrap();
            assert_eq!(change.actions(), Ok(vec![action]));
        }
    }

    #[test]
    fn invalid_bodies_are_rejected() {
        for (name, body) in [
            ("failover", json!({})),
            ("failover", json!({"to": "Not A Name"})),
            ("switchover", json!({"tto": "m1"})),
            ("pause", json!({"why": 1})),
            ("token", json!({"ttl_seconds": 0})),
            ("restart", json!([1])),
            ("restart", json!({"member": "m1", "only_if": {"rolle": "primary"}})),
            ("nonsense", json!({})),
        ] {
            assert!(Action::from_request(name, body.clone()).is_err(), "{name} {body}");
        }
    }
}
