//! Sorts the arguments of `sempre config set` into policy keys and database parameters.

use crate::{engines, member::policy_error, terminal::fail::Fail};
use sempre_api::{codes, policy_edit::patroni};
use sempre_engine::OptionalDriver;
use sempre_model::Engine;
use std::collections::BTreeMap;

/// Changes of database parameters; `None` resets one.
pub type Parameters = BTreeMap<String, Option<String>>;

/// The value that resets a key in Patroni.
const NULL: &str = "null";

/// The changes that the arguments ask for.
#[derive(Debug, Default, PartialEq)]
pub struct Changes {
    pub policy: Vec<(String, String)>,
    pub parameters: Parameters,
    /// Patroni's keys that have no effect, each with the reason.
    pub ignored: BTreeMap<String, String>,
}

impl Changes {
    /// Sorts pairs of key and value. `stored` holds the cluster's current parameters.
    pub fn read(
        pairs: Vec<(String, String)>,
        engine: Option<Engine>,
        stored: &BTreeMap<String, String>,
    ) -> Result<Self, Fail> {
        // A member that is too old to name its engine may run any engine.
        let is_prefix = |prefix: &str| Engine::ALL.iter().any(|any| any.accepts_prefix(prefix));
        let driver = engines::driver(engine.unwrap_or_default());
        let mut changes = Self::default();
        for (key, value) in pairs {
            if let Some(reason) = patroni::ignored_reason(&key) {
                changes.ignored.insert(key, reason.to_owned());
                continue;
            }
            match key.split_once('.') {
                Some((prefix, name)) if prefix == "parameters" || is_prefix(prefix) => {
                    if let Some(engine) =
                        engine.filter(|e| is_prefix(prefix) && !e.accepts_prefix(prefix))
                    {
                        let what = format!("`{key}` was not changed");
                        let why = format!("this cluster runs {}", engine.name());
                        let next = format!(
                            "Check --config, or write {}.{name}.",
                            engine.capabilities().key
                        );
                        return Err(Fail::coded(codes::BAD_PARAMETER, what, why).next(next));
                    }
                    changes.add_parameter(&key, name, value, driver, stored);
                }
                _ => {
                    let change =
                        patroni::policy_change(&key, (value != NULL).then_some(value.as_str()))
                            .map_err(|error| policy_error(&error))?;
                    // An unknown key is refused when the policy is checked.
                    changes.policy.push(change.unwrap_or((key, value)));
                }
            }
        }
        Ok(changes)
    }

    fn add_parameter(
        &mut self,
        key: &str,
        path: &str,
        value: String,
        driver: OptionalDriver,
        stored: &BTreeMap<String, String>,
    ) {
        let value = Some(value).filter(|value| !value.is_empty());
        let Some(name) = path.strip_prefix("parameters.") else {
            self.parameters.insert(path.to_owned(), value);
            return;
        };
        // Earlier versions stored `parameters.NAME`, which PostgreSQL took for a custom parameter.
        if stored.contains_key(path) {
            self.parameters.insert(path.to_owned(), None);
        }
        let value = value.filter(|value| value != NULL);
        match value.map(|value| driver.patroni_parameter(name, &value)).transpose() {
            Ok(value) => drop(self.parameters.insert(name.to_owned(), value)),
            Err(reason) => drop(self.ignored.insert(key.to_owned(), reason)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(arguments: &str, engine: Engine) -> Result<Changes, Fail> {
        let pairs = arguments.split(' ').map(|text| crate::member::pair(text).unwrap()).collect();
        Changes::read(pairs, Some(engine), &[("parameters.old".into(), "1".into())].into())
    }

    #[test]
    fn every_prefix_names_a_parameter() {
        let set: Parameters = [("max_connections".into(), Some("50".into()))].into();
        for prefix in
            ["parameters", "postgresql", "postgresql.parameters", "mariadb", "mysql.parameters"]
        {
            let argument = format!("{prefix}.max_connections=50");
            assert_eq!(read(&argument, Engine::Mariadb).unwrap().parameters, set, "{prefix}");
            let on_postgresql = read(&argument, Engine::Postgresql);
            assert_eq!(on_postgresql.is_ok(), !prefix.starts_with('m'), "{prefix}");
        }
    }

    #[test]
    fn patroni_keys_are_translated_reset_or_ignored() {
        let arguments = "ttl=5 strict=null loop_wait=5 postgresql.recovery_conf.restore_command=x \
            postgresql.parameters.fsync=off postgresql.parameters.old=null postgresql.a.b=";
        let changes = read(arguments, Engine::Postgresql).unwrap();
        let policy = [("lease_ttl_ms", "5s"), ("strict", "false")];
        assert_eq!(changes.policy, policy.map(|(key, value)| (key.to_owned(), value.to_owned())));
        let reset = ["a.b", "old", "parameters.old"].map(|name| (name.to_owned(), None));
        assert_eq!(changes.parameters, reset.into());
        assert_eq!(
            changes.ignored.keys().collect::<Vec<_>>(),
            [
                "loop_wait",
                "postgresql.parameters.fsync",
                "postgresql.recovery_conf.restore_command"
            ]
        );
    }
}
