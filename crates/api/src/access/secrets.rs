//! Masks the secrets in parameters and `pg_hba.conf` rules, and restores them in a masked document
//! that is written back.

use crate::{Action, ActionError, codes};
use sempre_model::ClusterState;
use serde_json::Value;
use std::ops::Range;

/// The text that stands for a secret.
pub const MASK: &str = "********";

/// The endings of the names of secret parameters and options.
const SECRET_NAMES: [&str; 13] = [
    "password",
    "passwd",
    "pwd",
    "pw",
    "salt",
    "_pass",
    "passphrase",
    "secret",
    "secrets",
    "token",
    "key",
    "_auth",
    "credentials",
];
/// The endings of the names of commands and connection strings. These can hold a secret in any form.
const FREE_FORMS: [&str; 4] = ["_command", "_cmd", "conninfo", "dsn"];
/// A shorter secret is not searched in messages, where it would match ordinary words.
const SEARCHED_MIN: usize = 6;

fn ends_with_any(text: &str, endings: &[&str]) -> bool {
    let text = text.trim_end_matches([' ', '"']).as_bytes();
    endings.iter().any(|ending| {
        text[text.len().saturating_sub(ending.len())..].eq_ignore_ascii_case(ending.as_bytes())
    })
}

/// The positions of the values of options such as `ldapbindpasswd="a b"`, and of logins in URLs.
fn secret_ranges(line: &str) -> Vec<Range<usize>> {
    let (mut ranges, mut start, mut is_quoted) = (Vec::new(), None, false);
    for (at, c) in line.char_indices() {
        is_quoted ^= c == '"';
        let has_login = || line[at..].split(' ').next().is_some_and(|url| url.contains('@'));
        match start {
            Some(from) if c.is_ascii_whitespace() && !is_quoted => {
                ranges.push(from..at);
                start = None;
            }
            None if c == '=' && ends_with_any(&line[..at], &SECRET_NAMES) => start = Some(at + 1),
            None if line[..at].ends_with("://") && has_login() => start = Some(at),
            _ => {}
        }
    }
    ranges.extend(start.map(|from| from..line.len()));
    ranges
}

/// A parameter's value as it is shown to all but admins.
pub fn masked_parameter<'a>(name: &str, value: &'a str) -> &'a str {
    let switches = ["", "0", "1", "on", "off", "true", "false", "/bin/true"];
    let is_secret = ends_with_any(name, &SECRET_NAMES)
        || ends_with_any(name, &FREE_FORMS)
        || name.to_ascii_lowercase().contains("secret")
        || name.rsplit_once('.').is_some_and(|(_, last)| last.contains("password"))
        || value.split("\":").any(|key| key != value && ends_with_any(key, &SECRET_NAMES))
        || !secret_ranges(value).is_empty();
    if is_secret && !switches.iter().any(|it| value.eq_ignore_ascii_case(it)) {
        MASK
    } else {
        value
    }
}

/// A rule as it is shown to all but admins.
pub fn masked_rule(line: &str) -> String {
    let mut masked = line.to_owned();
    secret_ranges(line).into_iter().rev().for_each(|range| masked.replace_range(range, MASK));
    masked
}

pub(super) fn masked_rules(lines: &[String]) -> Vec<String> {
    lines.iter().map(|line| masked_rule(line)).collect()
}

/// The state with masked parameters and rules. `None` if they have no secret.
pub fn masked_state(state: &ClusterState) -> Option<ClusterState> {
    let (mut parameters, hba) = (state.parameters.clone(), masked_rules(&state.hba));
    for (name, value) in &mut parameters {
        *value = masked_parameter(name, value).to_owned();
    }
    (parameters != state.parameters || hba != state.hba).then(|| ClusterState {
        parameters,
        hba,
        ..state.clone()
    })
}

/// The secrets that a message of the database may quote.
pub fn quotable(state: &ClusterState) -> Vec<&str> {
    let values = state.parameters.iter();
    let values = values.filter(|(name, value)| masked_parameter(name, value) == MASK);
    let values = values.map(|(_, value)| value);
    // The server quotes a command after it has replaced placeholders such as `%p`.
    let mut all: Vec<_> = values.clone().flat_map(|value| value.split('%').next()).collect();
    for line in state.hba.iter().chain(values) {
        all.extend(secret_ranges(line).into_iter().map(|range| line[range].trim_matches('"')));
    }
    // A plain word could also be a name or a key of the response.
    all.retain(|it| it.len() >= SEARCHED_MIN && !it.bytes().all(|b| b.is_ascii_lowercase()));
    all
}

/// Replaces `secrets` in a message.
pub fn masked_text(text: &str, secrets: &[impl AsRef<str>]) -> String {
    secrets.iter().fold(text.to_owned(), |text, secret| text.replace(secret.as_ref(), MASK))
}

/// Replaces secrets in the sentences of a document. Names and settings stay as they are, because
/// programs use them and write them back.
pub fn mask_messages(value: &mut Value, all: &[&str]) {
    match value {
        Value::String(text) if text.contains(' ') => *text = masked_text(text, all),
        Value::Array(items) => items.iter_mut().for_each(|item| mask_messages(item, all)),
        Value::Object(fields) => fields
            .iter_mut()
            .filter(|(key, _)| !["parameters", "hba", "pg_hba"].contains(&key.as_str()))
            .for_each(|(_, field)| mask_messages(field, all)),
        _ => {}
    }
}

/// Whether a requested value is the present one, as it is shown to all but admins.
pub(super) fn keeps_parameter(state: &ClusterState, name: &str, value: Option<&str>) -> bool {
    state.parameters.get(name).is_some_and(|stored| Some(masked_parameter(name, stored)) == value)
}

/// Replaces the masks in a change with the stored secrets.
pub fn unmask(state: &ClusterState, action: &mut Action) -> Result<(), ActionError> {
    let unknown = |subject: &str| {
        let why = format!("{subject} has the mask {MASK}, and matches no stored setting");
        let error = codes::BAD_REQUEST.error("the configuration was not changed", why);
        error.next("Leave a masked setting as it is, or write it with its secret.")
    };
    match action {
        Action::Together(parts) => parts.iter_mut().try_for_each(|part| unmask(state, part))?,
        Action::SetParameters(all) => {
            all.retain(|name, value| {
                value.as_deref() != Some(MASK) || !keeps_parameter(state, name, Some(MASK))
            });
            let has_mask = |value: &Option<String>| value.iter().any(|it| it.contains(MASK));
            if let Some((name, _)) = all.iter().find(|(_, value)| has_mask(value)) {
                return Err(unknown(&format!("`{name}`")));
            }
        }
        Action::SetHba(lines) => {
            let mut stored = state.hba.clone();
            for (index, line) in lines.iter_mut().enumerate() {
                if secret_ranges(line).into_iter().any(|range| line[range].contains(MASK)) {
                    let found = stored.iter().position(|known| masked_rule(known) == *line);
                    let found = found.ok_or_else(|| unknown(&format!("rule {}", index + 1)))?;
                    *line = stored.remove(found);
                }
            }
        }
        _ => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rule_hides_its_secret_in_every_form_of_quoting() {
        for option in [
            "ldapbindpasswd=Hidden",
            r#"ldapbindpasswd="a Hidden""#,
            r#""ldapbindpasswd=a Hidden""#,
            r#"radiussecrets="""a Hidden"",Hidden""#,
            "ldapurl=ldap://a:Hidden@b/",
        ] {
            let masked = masked_rule(&format!("host all all all ldap {option} map=é"));
            assert!(!masked.contains("Hidden") && masked.ends_with(" map=é"), "{masked}");
        }
        assert_eq!(masked_rule("host all all all password"), "host all all all password");
    }

    #[test]
    fn only_secret_parameters_are_masked() {
        for (name, value, is_secret) in [
            ("archive_command", "sshpass -p x scp %p b:", true),
            ("app.settings.jwt_secret", "x", true),
            ("net.tls.certificateKeyFilePassword", "x", true),
            ("app.url", "https://a:b@c/", true),
            ("password_encryption", "scram-sha-256", false),
            ("ssl_key_file", "/etc/a.key", false),
            ("sql_require_primary_key", "ON", false),
        ] {
            assert_eq!(masked_parameter(name, value) == MASK, is_secret, "{name}");
        }
    }
}
