//! Checks a requested change of the cluster's configuration before it is stored.

use super::{
    BadParameter, Configuration, Rejection, canonical, check_parameter, fatal_message, is_managed,
    parse_boolean, parse_integer, parse_line, split_literal,
};
use crate::{Encryption, Error, Instance, Result, command, files, server::settings::least_senders};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// How long a `postgres` that only checks parameters may take.
const CHECK_LIMIT: Duration = Duration::from_secs(10);

pub(crate) const FEEDBACK: &str = "hot_standby_feedback must be on with wal_level = logical, \
     or the standbys' copies of logical slots become invalid";

/// The form in which the cluster stores a parameter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    /// The value, or `None` if sempre enforces the requested value anyway.
    pub value: Option<String>,
    /// How the value differs from the requested one, for the user.
    pub note: Option<String>,
}

/// Removes the quotes from a value that is one quoted string, as in `postgresql.conf`.
pub fn unquote(value: &str) -> String {
    match split_literal(value.trim()) {
        Some((literal, "")) => literal,
        _ => value.to_owned(),
    }
}

/// Converts a requested value to the form that is stored. `name` is in lower case.
///
/// A member of an earlier release cannot write its configuration while the cluster has a managed
/// parameter or an unusual spelling of a value that sempre interprets, so neither is stored.
pub fn stored(name: &str, value: &str) -> std::result::Result<Stored, BadParameter> {
    let mut value = canonical(name, value);
    let mut note = None;
    let least = least_senders(0);
    if ["max_wal_senders", "max_replication_slots"].contains(&name)
        && parse_integer(&value).is_some_and(|number| number < least)
    {
        note = Some(format!("{name} is raised from {value} to {least}, which replication needs"));
        value = least.to_string();
    }
    check_parameter(name, &value)?;
    Ok(Stored { value: (!is_managed(name)).then_some(value), note })
}

impl Instance {
    /// Checks each name and value separately with the server program.
    pub async fn check_parameters(&self, parameters: &BTreeMap<String, String>) -> Result<()> {
        for (name, value) in parameters {
            check_parameter(name, value)?;
        }
        files::private_dir(&self.layout.config_dir)?;
        let empty = self.layout.config_dir.join("empty.conf");
        files::write_atomically(&empty, "")?;
        // PostgreSQL stops at the first error, and does not always name the parameter.
        for (name, value) in parameters {
            let mut command = command::command(&self.installation.program("postgres"));
            // `-C` prints a value and exits. This directory has no `postgresql.auto.conf`.
            command.arg("-D").arg(&self.layout.config_dir);
            command.arg("-c").arg(format!("config_file={}", empty.display()));
            command.arg("-c").arg(format!("{name}={value}")).args(["-C", "port"]);
            match command::run(command, "", CHECK_LIMIT).await {
                Ok(_) => {}
                Err(Error::Tool { output, .. }) => {
                    let mut reason = fatal_message(&output).unwrap_or(&output).to_owned();
                    if let Some((_, hint)) = output.split_once("HINT:") {
                        reason += &format!(" ({})", hint.trim());
                    }
                    let (name, value) = (name.clone(), value.clone());
                    return Err(BadParameter::Value { name, value, reason }.into());
                }
                Err(other) => return Err(other),
            }
        }
        Ok(())
    }

    /// Checks the configuration that results from a change of the parameters in `changed`. An
    /// error means that the check could not run.
    pub async fn check_change(
        &self,
        next: &Configuration,
        encryption: Encryption,
        changed: &BTreeSet<String>,
    ) -> Result<Option<Rejection>> {
        let mut set = next.parameters.clone();
        set.retain(|name, _| changed.contains(name));
        match self.check_parameters(&set).await {
            Err(Error::Parameter(bad)) => {
                return Ok(Some(Rejection::of_parameters(bad.to_string())));
            }
            checked => checked?,
        }
        if let Some(conflict) = self.conflict(&next.parameters, changed) {
            return Ok(Some(Rejection::of_parameters(conflict)));
        }
        self.trial(next, encryption, changed, changed).await
    }

    /// Finds a value that a trial start accepts, but that the member cannot use.
    fn conflict(
        &self,
        parameters: &BTreeMap<String, String>,
        changed: &BTreeSet<String>,
    ) -> Option<String> {
        let value = |name: &str| parameters.get(name).map(|value| canonical(name, value));
        let new_number =
            |name: &str| parse_integer(&value(name).filter(|_| changed.contains(name))?);
        let new_level = changed.contains("wal_level");
        if (new_level || changed.contains("hot_standby_feedback"))
            && value("wal_level").as_deref() == Some("logical")
            && value("hot_standby_feedback").and_then(|v| parse_boolean(&v)) == Some(false)
        {
            return Some(FEEDBACK.to_owned());
        }
        let own_level = || Some(canonical("wal_level", self.own_parameters().get("wal_level")?));
        let logical_slots = self.slots_that_need_level_logical();
        if new_level
            && !logical_slots.is_empty()
            && value("wal_level").or_else(own_level).as_deref() != Some("logical")
        {
            return Some(format!(
                "wal_level must be logical while logical replication slots exist; drop {} first",
                logical_slots.join(", ")
            ));
        }
        let slots = self.slot_count();
        if new_number("max_replication_slots").is_some_and(|limit| limit < slots) {
            return Some(format!(
                "max_replication_slots is less than the {slots} slots that exist"
            ));
        }
        new_number("unix_socket_permissions").filter(|mode| mode & 0o200 == 0).map(|_| {
            "unix_socket_permissions must let the owner write (0700, for example), \
             or the agent cannot connect"
                .to_owned()
        })
    }

    /// The parameters among `names` that `ALTER SYSTEM` sets on this member.
    pub fn overridden(&self, names: &BTreeSet<String>) -> BTreeSet<String> {
        let text = self.read_auto_file();
        let set = text.lines().filter_map(|line| Some(parse_line(line).ok()??.0));
        set.filter(|name| names.contains(name)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_stored_in_a_form_that_every_release_accepts() {
        for (name, requested, value) in [
            ("hot_standby", "TRUE", None),
            ("wal_level", "hot_standby", Some("replica")),
            ("wal_level", "Logical", Some("logical")),
            ("synchronous_commit", "yes", Some("on")),
            ("ssl", "t", Some("on")),
            ("max_wal_senders", "0x20", Some("32")),
            ("work_mem", "64 MB", Some("64 MB")),
        ] {
            let expected = Stored { value: value.map(String::from), note: None };
            assert_eq!(stored(name, requested), Ok(expected));
        }
        let raised = stored("max_wal_senders", "5").unwrap();
        assert_eq!(raised.value.as_deref(), Some("20"));
        assert!(raised.note.unwrap().contains("from 5 to 20"));
    }

    #[test]
    fn quotes_are_removed_only_from_a_single_string() {
        assert_eq!(unquote("'%m it''s '"), "%m it's ");
        assert_eq!(unquote("'cp' '%p'"), "'cp' '%p'");
    }
}
