//! Changes of the configuration, as a whole or not at all.

use super::Service;
use crate::engine;
use sempre_api::{Action, ActionError, apply_policy_changes, codes};
use sempre_model::{Record, command::Change};
use sempre_postgres::Instance;

impl Service {
    /// A parameter that the database does not know, or a value that it cannot read, would keep every member from
    /// starting again.
    pub(super) async fn check_known(&self, action: &Action) -> Result<(), ActionError> {
        let parts = match action {
            Action::Together(parts) => parts.as_slice(),
            one => std::slice::from_ref(one),
        };
        let named = |part: &Action| match part {
            Action::SetParameters(parameters) => parameters.clone(),
            _ => Default::default(),
        };
        let set: std::collections::BTreeMap<_, _> =
            parts.iter().flat_map(named).filter_map(|(n, v)| Some((n, v?))).collect();
        // One that may not be set at all is refused by name first.
        let made_of = self.record().engine();
        if set.is_empty()
            || set.iter().any(|(n, v)| engine::check_parameter(made_of, n, v).is_err())
        {
            return Ok(());
        }
        let bad = |why| engine::bad_parameter(made_of, "no parameter was changed", why);
        let unchecked = "the parameters cannot be checked";
        if let Some(mariadb) = &self.mariadb {
            let unreadable = mariadb.unreadable(&set).await;
            let unreadable =
                unreadable.map_err(|error| codes::INTERNAL.error(unchecked, error.to_string()))?;
            return unreadable.map_or(Ok(()), |why| Err(bad(why)));
        }
        let data = |instance: &&Instance| instance.layout.data_dir.join("PG_VERSION").exists();
        let Some(instance) = self.instance.as_ref().filter(data) else { return Ok(()) };
        instance.check_parameters(&set).await.map_err(|error| match error {
            sempre_postgres::Error::Parameter(why) => bad(why.to_string()),
            other => codes::INTERNAL.error(unchecked, other.to_string()),
        })
    }
}

/// What a change of the configuration comes to in the record, checked, and in words.
pub(super) fn configuration(
    record: &Record,
    action: Action,
) -> Result<(Change, String), ActionError> {
    Ok(match action {
        Action::Pause => {
            let message = "paused: nothing automatic happens until `sempre resume`";
            (Change::SetPaused(true), message.into())
        }
        Action::Resume => (Change::SetPaused(false), "resumed".into()),
        Action::SetPolicy(changes) => {
            let policy = apply_policy_changes(&record.policy, &changes)?;
            let (engine, topology) = (record.engine(), record.topology());
            let obstacle = engine::topology_obstacle(engine, topology, &policy)
                .or_else(|| engine::change_obstacle(engine, &record.policy, &policy));
            if let Some(why) = obstacle {
                return Err(engine::refused(why));
            }
            let change = Change::SetPolicy { policy: Box::new(policy), expect_version: None };
            let keys: Vec<_> = changes.iter().map(|(k, v)| format!("{k} = {v}")).collect();
            (change, keys.join(", "))
        }
        Action::SetParameters(parameters) => {
            for (name, value) in &parameters {
                let value = value.as_deref().unwrap_or("0");
                engine::check_parameter(record.engine(), name, value)?;
            }
            let engine = record.engine().name();
            let message = format!("{} {engine} parameters changed", parameters.len());
            (Change::SetParameters { parameters }, message)
        }
        Action::SetHba(lines) => {
            for line in &lines {
                sempre_postgres::check_hba_line(line).map_err(|error| {
                    codes::BAD_HBA.error("the pg_hba lines were not changed", error.to_string())
                })?;
            }
            (Change::SetHba { lines }, "pg_hba lines changed".into())
        }
        Action::Together(actions) => {
            let all: Result<Vec<_>, _> =
                actions.into_iter().map(|action| configuration(record, action)).collect();
            let (changes, messages): (Vec<_>, Vec<_>) = all?.into_iter().unzip();
            (Change::Together(changes), messages.join("; "))
        }
        other => {
            let why = format!("{other:?} is no change of the configuration");
            return Err(codes::BAD_REQUEST.error("the configuration was not changed", why));
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use sempre_model::Command;

    /// A bad `pg_hba` line leaves the policy and the parameters of the same request as they were.
    #[test]
    fn a_configuration_is_changed_as_a_whole_or_not_at_all() {
        let mut record = Record::default();
        let policy = |value: &str| Action::SetPolicy(vec![("strict".into(), value.into())]);
        let hba = |line: &str| Action::SetHba(vec![line.into()]);
        let parameters = || Action::SetParameters([("work_mem".into(), Some("9MB".into()))].into());

        let bad = Action::Together(vec![policy("true"), parameters(), hba("host\nhost")]);
        assert_eq!(configuration(&record, bad).unwrap_err().code, codes::BAD_HBA);

        let good = Action::Together(vec![policy("true"), parameters(), hba("local all all peer")]);
        let (change, _) = configuration(&record, good).unwrap();
        record.apply(&Command { at_unix_ms: 1, change }).unwrap();
        assert!(record.policy.strict && record.hba.len() == 1 && record.parameters.len() == 1);
        assert_eq!((record.version, record.events.len()), (1, 3));

        // What only the record can refuse undoes the rest, too.
        let change = Change::Together(vec![Change::SetPaused(true), Change::CancelSwitchover]);
        record.apply(&Command { at_unix_ms: 2, change }).unwrap_err();
        assert_eq!((record.version, record.paused), (1, false));
    }
}
