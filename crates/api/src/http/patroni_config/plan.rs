//! Turns a `/config` request into actions, and lists what the request does not achieve.

use super::{document, refused};
use crate::{Action, Backend, apply_policy_changes, codes::ActionError, policy_edit::patroni};
use sempre_model::{
    ClusterState,
    policy::{KEYS, nearest},
};
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// The effect of one request.
#[derive(Debug, Default)]
pub(super) struct Plan {
    pub actions: Vec<Action>,
    /// The keys that have no effect, each with the reason.
    pub ignored: BTreeMap<String, String>,
    /// The guarantees that the request weakens.
    pub warnings: Vec<String>,
}

impl Plan {
    /// With `replace`, a `parameters` object replaces all parameters. Other keys that the request
    /// omits keep their values, because Patroni's defaults are less safe than sempre's.
    pub fn new(
        backend: &dyn Backend,
        record: &ClusterState,
        request: &Map<String, Value>,
        replace: bool,
    ) -> Result<Self, ActionError> {
        let current = document(record);
        let mut plan = Self::default();
        let mut policy = Vec::new();
        for (key, value) in request {
            match key.as_str() {
                section if record.engine().accepts_prefix(section) => {
                    plan.database(backend, record, key, value, replace)?;
                }
                "pause" => plan.pause(record, value)?,
                // An earlier response that is sent back.
                "ignored" | "warnings" => {}
                _ if patroni::policy_change(key, None)?.is_none() => plan.ignore(key),
                // `ttl` is shown in whole seconds. Sending it back must not round the lease.
                _ if current.get(key) == Some(value) => {}
                _ => policy.extend(patroni::policy_change(key, scalar(key, value)?.as_deref())?),
            }
        }
        let changed = apply_policy_changes(&record.policy, &policy)?;
        plan.warnings.extend(patroni::weakened_guarantees(&record.policy, &changed));
        if changed != record.policy {
            plan.actions.insert(0, Action::SetPolicy(policy));
        }
        Ok(plan)
    }

    fn ignore(&mut self, key: &str) {
        let known = KEYS.iter().map(|key| key.name).chain(patroni::EQUIVALENTS.map(|pair| pair.0));
        let reason = match (patroni::ignored_reason(key), nearest(key, known)) {
            (Some(reason), _) => reason.to_owned(),
            (None, Some(similar)) => format!("sempre has no such key; the nearest is `{similar}`"),
            (None, None) => "sempre has no such key".to_owned(),
        };
        self.ignored.insert(key.to_owned(), reason);
    }

    fn pause(&mut self, record: &ClusterState, value: &Value) -> Result<(), ActionError> {
        let text = scalar("pause", value)?.map(|text| text.to_ascii_lowercase());
        let paused = match text.as_deref() {
            Some("on" | "true" | "yes" | "1") => true,
            Some("off" | "false" | "no" | "0") | None => false,
            Some(_) => return Err(refused("`pause` is neither true nor false")),
        };
        if paused != record.paused {
            self.actions.push(if paused { Action::Pause } else { Action::Resume });
        }
        Ok(())
    }

    fn database(
        &mut self,
        backend: &dyn Backend,
        record: &ClusterState,
        section: &str,
        value: &Value,
        replace: bool,
    ) -> Result<(), ActionError> {
        if value.is_null() {
            self.parameters(backend, record, value, replace)?;
            return self.hba(record, value);
        }
        let not_object = || refused(format!("`{section}` is not an object"));
        for (key, value) in value.as_object().ok_or_else(not_object)? {
            match key.as_str() {
                "parameters" => self.parameters(backend, record, value, replace)?,
                "pg_hba" => self.hba(record, value)?,
                "use_slots" | "use_pg_rewind" if *value == true => {}
                _ => self.ignore(&format!("{section}.{key}")),
            }
        }
        Ok(())
    }

    fn hba(&mut self, record: &ClusterState, value: &Value) -> Result<(), ActionError> {
        let lines: Option<Vec<String>> = serde_json::from_value(value.clone())
            .map_err(|_| refused("`pg_hba` is not a list of lines"))?;
        let mut lines = lines.unwrap_or_default();
        lines.retain(|line| !line.trim().is_empty());
        if lines != record.hba {
            self.actions.push(Action::SetHba(lines));
        }
        Ok(())
    }

    fn parameters(
        &mut self,
        backend: &dyn Backend,
        record: &ClusterState,
        request: &Value,
        replace: bool,
    ) -> Result<(), ActionError> {
        if !request.is_null() && !request.is_object() {
            return Err(refused("`parameters` is not an object"));
        }
        let mut changes = BTreeMap::new();
        if replace || request.is_null() {
            changes.extend(record.parameters.keys().map(|name| (name.clone(), None)));
        }
        for (name, value) in request.as_object().into_iter().flatten() {
            let stored = record.parameters.keys().find(|stored| stored.eq_ignore_ascii_case(name));
            let stored = stored.cloned().unwrap_or_else(|| name.to_ascii_lowercase());
            let value = scalar(name, value)?
                .map(|value| backend.patroni_parameter(name, &value))
                .transpose();
            let value = value.unwrap_or_else(|reason| {
                self.ignored.insert(format!("postgresql.parameters.{name}"), reason);
                record.parameters.get(&stored).cloned()
            });
            changes.insert(stored, value);
        }
        changes.retain(|name, value| record.parameters.get(name) != value.as_ref());
        let implicitly_reset: Vec<_> = changes
            .iter()
            .filter(|(name, value)| value.is_none() && request.get(name.as_str()).is_none())
            .map(|(name, _)| name.as_str())
            .collect();
        if !implicitly_reset.is_empty() {
            let names = implicitly_reset.join(", ");
            self.warnings.push(format!("parameters that the request omits were reset: {names}"));
        }
        if !changes.is_empty() {
            self.actions.push(Action::SetParameters(changes));
        }
        Ok(())
    }
}

/// A value as text; `None` for null.
fn scalar(key: &str, value: &Value) -> Result<Option<String>, ActionError> {
    Ok(Some(match value {
        Value::Null => return Ok(None),
        Value::String(text) => text.clone(),
        Value::Number(number) => number.to_string(),
        Value::Bool(flag) => if *flag { "on" } else { "off" }.into(),
        _ => return Err(refused(format!("`{key}` is not a string, a number or a boolean"))),
    }))
}
