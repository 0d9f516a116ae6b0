//! The `[parameters]` table: database parameters for one member.

use serde::{Deserialize, Deserializer, de::Error};
use std::collections::BTreeMap;
use toml::{Table, Value};

/// The most parameters. Their names travel with every heartbeat.
const PARAMETERS_MAX: usize = 64;

/// Reads the table as names and texts. TOML makes tables of dotted names, which are joined again.
pub(super) fn deserialize<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<BTreeMap<String, String>, D::Error> {
    let mut all = BTreeMap::new();
    flatten(Table::deserialize(deserializer)?, "", &mut all).map_err(D::Error::custom)?;
    if all.len() > PARAMETERS_MAX {
        return Err(D::Error::custom(format!(
            "a member can have at most {PARAMETERS_MAX} parameters; set the others with `sempre config edit`"
        )));
    }
    Ok(all)
}

fn flatten(table: Table, prefix: &str, all: &mut BTreeMap<String, String>) -> Result<(), String> {
    for (name, value) in table {
        let name = format!("{prefix}{name}");
        let text = match value {
            Value::String(text) => text,
            Value::Integer(number) => number.to_string(),
            Value::Float(number) => number.to_string(),
            Value::Boolean(on) => on.to_string(),
            Value::Table(inner) => {
                flatten(inner, &format!("{name}."), all)?;
                continue;
            }
            Value::Array(_) | Value::Datetime(_) => {
                return Err(format!(
                    "the value of `{name}` must be a string, a number or a boolean; write a list as one string"
                ));
            }
        };
        if all.insert(name.clone(), text).is_some() {
            return Err(format!("`{name}` is set twice"));
        }
    }
    Ok(())
}
