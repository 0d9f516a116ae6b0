//! Validation of requests against an engine's capabilities.
//!
//! A setting that would have no effect is an error. `docs/engines/README.md` lists the differences.

mod topology;
mod zones;

pub use topology::unsupported_topology;

use crate::{NO_DATABASE, OptionalDriver, RouteOption};
use sempre_api::{Action, ActionError, apply_policy_changes, codes};
use sempre_member::config::Route;
use sempre_model::{ClusterState, Policy, command::Change, policy::Durability};
use std::collections::BTreeMap;

/// The summary of an error that refuses a change of the configuration.
pub const UNCHANGED: &str = "the configuration was not changed";

/// The first setting of a policy that the engine does not support.
pub fn unsupported_policy(driver: OptionalDriver, policy: &Policy) -> Option<String> {
    unsupported_settings(driver, policy).next()
}

/// The same for a change. A setting that the cluster already has does not prevent other changes.
pub fn unsupported_change(driver: OptionalDriver, old: &Policy, new: &Policy) -> Option<String> {
    let known: Vec<_> = unsupported_settings(driver, old).collect();
    unsupported_settings(driver, new).find(|why| !known.contains(why))
}

fn unsupported_settings(driver: OptionalDriver, policy: &Policy) -> impl Iterator<Item = String> {
    let (engine, default) = (driver.engine().capabilities(), Policy::default());
    let name = engine.name;
    let too_many = engine.max_sync_count.filter(|max| policy.sync_count > *max);
    [
        (!engine.sync_by_priority && policy.durability == Durability::Sync).then(|| {
            format!("`durability = sync`: a {name} commit waits for any member of the sync set, not for the first by priority")
        }),
        too_many.map(|max| format!("`sync_count`: a {name} commit waits for at most {max} standby")),
        (!engine.logical_slots && policy.logical_slots != default.logical_slots)
            .then(|| format!("`logical_slots`: {name} has no logical replication slots")),
        (!engine.physical_slots && !policy.physical_slots.is_empty())
            .then(|| format!("`physical_slots`: {name} has no replication slots")),
        (!engine.synchronous_archive && policy.archive_in_sync_set)
            .then(|| format!("`archive_in_sync_set`: a {name} commit cannot wait for a repository")),
        (!engine.synchronous_archive && policy.recover_from_backup).then(|| {
            format!("`recover_from_backup`: a {name} repository may lack acknowledged commits, so only \
                 `sempre restore --in-place --to-latest` recovers from it")
        }),
    ]
    .into_iter()
    .flatten()
}

/// The first key of a `[route]` table that the engine does not support, with the reason.
pub fn unsupported_route(driver: OptionalDriver, route: &Route) -> Option<String> {
    RouteOption::used_by(route).find_map(|(option, key)| {
        driver.unsupported_route_option(option).map(|why| format!("`{key}`: {why}"))
    })
}

/// Whether an action concerns a database, or further members.
fn needs_database(action: &Action) -> bool {
    !matches!(
        action,
        Action::Pause
            | Action::Resume
            | Action::Reload
            | Action::SetPolicy(_)
            | Action::Together(_)
            | Action::Webhook(_)
            | Action::Access(_)
            | Action::Rotate(_)
            | Action::Operation(sempre_api::operations::OperationRequest::Cancel { .. })
    )
}

/// Refuses an action that the engine does not support.
pub fn check_action(driver: OptionalDriver, action: &Action) -> Result<(), ActionError> {
    if needs_database(action) {
        driver.required()?;
    }
    let engine = driver.engine().capabilities();
    match action {
        Action::SetHba(_) if !engine.hba => Err(refused(format!(
            "{} has no host-based access rules; control access with database users",
            engine.name
        ))),
        Action::Reinit { from_backup: Some(_), .. } => check_seeding(driver),

        Action::Together(parts) => parts.iter().try_for_each(|part| check_action(driver, part)),
        _ => Ok(()),
    }
}

/// Refuses to seed a member from a repository if the engine cannot do that.
pub fn check_seeding(driver: OptionalDriver) -> Result<(), ActionError> {
    match driver.engine().default_topology().has_separate_nodes() {
        true => Err(refused(
            "a data node copies its data from the other node of its group; remove --from-backup"
                .into(),
        )),
        false => Ok(()),
    }
}

/// The error for a request that the engine does not support.
pub fn refused(why: String) -> ActionError {
    codes::ENGINE_CANNOT.error("nothing was changed", why)
}

/// The error for a configuration whose check could not run.
pub fn unchecked(error: impl std::fmt::Display) -> ActionError {
    codes::INTERNAL.error(UNCHANGED, format!("it could not be checked: {error}"))
}

/// Validates a configuration action. Returns the change to the cluster state, and a message for the
/// user.
pub fn configuration(
    driver: OptionalDriver,
    record: &ClusterState,
    action: Action,
) -> Result<(Change, String), ActionError> {
    Ok(match action {
        Action::Pause => {
            let message =
                "paused: automatic failover and scheduled jobs are off until `sempre resume`";
            (Change::SetPaused(true), message.into())
        }
        Action::Resume => (Change::SetPaused(false), "resumed".into()),
        Action::SetPolicy(changes) => {
            let policy = apply_policy_changes(&record.policy, &changes)?;
            let unsupported = unsupported_topology(driver.engine(), record.topology(), &policy)
                .or_else(|| unsupported_change(driver, &record.policy, &policy));
            if let Some(why) = unsupported {
                return Err(refused(why));
            }
            zones::check(record, &policy)?;
            let restricts =
                policy.restrict_anonymous_reads && !record.policy.restrict_anonymous_reads;
            let note = match restricts && record.capabilities().hba {
                true => "; standalone routers now need `--token-file`",
                false => "",
            };
            let change = Change::SetPolicy { policy: Box::new(policy), expect_version: None };
            let keys: Vec<_> = changes.iter().map(|(k, v)| format!("{k} = {v}")).collect();
            (change, keys.join(", ") + note)
        }
        Action::SetParameters(parameters) => set_parameters(driver, record, &parameters)?,
        Action::SetHba(lines) => {
            for line in &lines {
                driver.required()?.check_hba_line(line).map_err(|why| {
                    codes::BAD_HBA.error("the pg_hba lines were not changed", why)
                })?;
            }
            (Change::SetHba { lines }, "pg_hba lines changed".into())
        }
        Action::Together(actions) => {
            let all: Result<Vec<_>, _> =
                actions.into_iter().map(|action| configuration(driver, record, action)).collect();
            let (changes, messages): (Vec<_>, Vec<_>) = all?.into_iter().unzip();
            (Change::Together(changes), messages.join("; "))
        }
        other => {
            let why = format!("{other:?} is not a configuration change");
            return Err(codes::BAD_REQUEST.error(UNCHANGED, why));
        }
    })
}

/// The change that sets and resets parameters, with its message.
fn set_parameters(
    driver: OptionalDriver,
    record: &ClusterState,
    requested: &BTreeMap<String, Option<String>>,
) -> Result<(Change, String), ActionError> {
    let Some(driver) = driver.0 else {
        let name = requested.keys().next().map_or("", String::as_str);
        return Err(codes::ENGINE_CANNOT.error(format!("`{name}` was not changed"), NO_DATABASE));
    };
    let engine = driver.engine();
    let mut message = format!("{} {} parameters changed", requested.len(), engine.name());
    let mut parameters: BTreeMap<String, Option<String>> = BTreeMap::new();
    for (name, value) in requested {
        let name = driver.parameter_name(name);
        // An earlier release stored each name as it was given.
        for stored in record.parameters.keys() {
            if driver.parameter_name(stored) == name {
                parameters.entry(stored.clone()).or_default();
            }
        }
        let entry = parameters.entry(name.clone()).or_default();
        let Some(value) = value else {
            let own = driver.value_after_reset(&name);
            if let Some(own) =
                own.filter(|_| entry.is_none() && record.parameters.contains_key(&name))
            {
                *entry = Some(own.to_owned());
                message += &format!("; {name} is now {own}, the default of {}", engine.name());
            }
            continue;
        };
        let refused = |why| driver.bad_parameter(&format!("`{name}` was not changed"), why);
        let stored = driver.stored_parameter(&name, value).map_err(refused)?;
        if entry.is_some() && *entry != stored.value {
            let why = format!("`{name}` is given twice with different values");
            return Err(driver.bad_parameter(UNCHANGED, why));
        }
        *entry = stored.value;
        message.extend(stored.note.map(|note| format!("; {note}")));
    }
    Ok((Change::SetParameters { parameters }, message))
}
