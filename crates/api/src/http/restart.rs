//! Patroni-compatible `/restart`: immediate, scheduled and conditional restarts of the responding
//! member. It responds in plain text with Patroni's status codes.

use super::{
    Context, Permit,
    actions::{Reply, Text, object, read_schedule, refusal, refuse},
    v1, wait,
};
use crate::{Action, Snapshot, codes, progress::Tracker, units::show_time};
use axum::body::Body;
use sempre_model::{
    observation::ProcessState,
    restart::{RestartConditions, ScheduledRestart, WantedRole},
};
use serde_json::{Map, Value};
use std::time::Duration;

/// How long a request waits for the restart without progress.
const RESTART_TIME: Duration = Duration::from_secs(60);

pub(crate) async fn restart(shared: Context, body: Body) -> Reply {
    let request = object(body).await?;
    let snapshot = shared.backend.snapshot();
    if snapshot.record.paused && request.contains_key("schedule") {
        return refuse(500, "a restart cannot be scheduled while the cluster is paused");
    }
    let parsed = RestartRequest::read(&request, snapshot.now_unix_ms)?;
    let RestartRequest { at_unix_ms, only_if, timeout_seconds } = parsed;
    let Some(at_unix_ms) = at_unix_ms else {
        return restart_now(&shared, &snapshot, &only_if).await;
    };
    let wish = ScheduledRestart { at_unix_ms, only_if, timeout_seconds };
    match v1::apply(&shared, Action::ScheduleRestart { member: snapshot.me.clone(), wish }).await {
        Ok(_) => Ok(Text(202, format!("the restart is scheduled for {}", show_time(at_unix_ms)))),
        Err(error) if error.code == codes::ALREADY_SCHEDULED => {
            refuse(409, "another restart is already scheduled")
        }
        Err(error) => Err(refusal(error)),
    }
}

async fn restart_now(shared: &Permit, snapshot: &Snapshot, only_if: &RestartConditions) -> Reply {
    let member = snapshot.me.clone();
    if let Some(why) =
        only_if.unmet(snapshot.database(&member), snapshot.record.standby_leader() == Some(&member))
    {
        return refuse(503, format!("the conditions for a restart are not met: {why}"));
    }
    let old_pid = snapshot.database(&member).and_then(|database| database.pid);
    v1::apply(shared, Action::Restart { member: member.clone() }).await.map_err(refusal)?;
    let mut tracker = Tracker::of([member.clone()]);
    loop {
        // The request leaves the cluster state when the server has stopped.
        let now = shared.backend.snapshot();
        let database = now.database(&member).filter(|_| !now.record.restarts.contains_key(&member));
        match database.map(|database| (&database.process, database.pid)) {
            Some((ProcessState::Running, pid)) if pid != old_pid => {
                return Ok(Text(200, "the database was restarted".into()));
            }
            Some((ProcessState::Failing(why), _)) => {
                return refuse(503, format!("the database was stopped and failed to start: {why}"));
            }
            _ => {}
        }
        if !wait::advances(&mut tracker, &now, RESTART_TIME).await {
            return refuse(503, "the restart has not finished yet and is still in progress");
        }
    }
}

pub(crate) async fn cancel_restart(shared: Context) -> Reply {
    let member = shared.backend.snapshot().me;
    match v1::apply(&shared, Action::CancelRestart { member }).await {
        Ok(_) => Ok(Text(200, "the scheduled restart was cancelled".to_owned())),
        Err(error) if error.code == codes::NOTHING_TO_CANCEL => {
            refuse(404, "no restart is scheduled")
        }
        Err(error) => Err(refusal(error)),
    }
}

/// A parsed restart request.
#[derive(Default)]
struct RestartRequest {
    at_unix_ms: Option<u64>,
    only_if: RestartConditions,
    timeout_seconds: Option<u64>,
}

impl RestartRequest {
    fn read(request: &Map<String, Value>, now_unix_ms: u64) -> Result<Self, Text> {
        let mut parsed = Self::default();
        for (key, value) in request {
            match key.as_str() {
                "schedule" => {
                    // A value that is not a string is rejected as an invalid time.
                    let at = value.as_str().unwrap_or_default();
                    parsed.at_unix_ms = Some(read_schedule(at, now_unix_ms)?);
                }
                "role" => {
                    let Ok(role) = serde_json::from_value::<WantedRole>(value.clone()) else {
                        return refuse(400, "`role` must be primary, standby_leader or replica");
                    };
                    parsed.only_if.role = Some(role);
                }
                "postgres_version" => {
                    let Some(version) = value.as_str().and_then(version_number) else {
                        return refuse(400, "`postgres_version` must be a version such as 15.2");
                    };
                    parsed.only_if.below_version_num = Some(version);
                }
                "timeout" => {
                    let seconds = value.as_f64().or_else(|| value.as_str()?.parse().ok());
                    let Some(seconds) = seconds.filter(|seconds| *seconds > 0.0) else {
                        return refuse(400, "`timeout` must be a positive number of seconds");
                    };
                    parsed.timeout_seconds = Some(seconds.ceil() as u64);
                }
                "restart_pending" => parsed.only_if.pending = is_true(value),
                other => return refuse(400, format!("unknown restart option `{other}`")),
            }
        }
        Ok(parsed)
    }
}

fn is_true(value: &Value) -> bool {
    value.as_bool().unwrap_or_else(|| matches!(value.as_str(), Some("true" | "on" | "yes" | "1")))
}

/// `15.2` is 150002.
fn version_number(text: &str) -> Option<u32> {
    let (major, minor) = text.split_once('.').unwrap_or((text, "0"));
    major.parse::<u32>().ok()?.checked_mul(10_000)?.checked_add(minor.parse().ok()?)
}

/// A scheduled restart in the format of `/patroni` and `/cluster`.
pub(super) fn document(wish: &ScheduledRestart) -> Map<String, Value> {
    let mut map = Map::new();
    let at = show_time(wish.at_unix_ms).replace('Z', "+00:00");
    map.insert("schedule".into(), at.into());
    if let Some(role) = wish.only_if.role {
        map.insert("role".into(), role.name().into());
    }
    if let Some(version) = wish.only_if.below_version_num {
        let text = format!("{}.{}", version / 10_000, version % 10_000);
        map.insert("postgres_version".into(), text.into());
    }
    if let Some(seconds) = wish.timeout_seconds {
        map.insert("timeout".into(), seconds.into());
    }
    if wish.only_if.pending {
        map.insert("restart_pending".into(), true.into());
    }
    map
}
