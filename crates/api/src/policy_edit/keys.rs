//! Generates `docs/reference/policy.md` from the table of policy keys.

use crate::policy_edit::{apply_policy_changes, policy_pairs};
use sempre_model::{
    Policy,
    policy::{KEYS, Key, Unit},
};
use std::{fs, path::Path};

const INTRODUCTION: &str = "# Policy reference

<!-- Generated from crates/api/src/policy_edit/keys.rs. Run its tests with SEMPRE_UPDATE_DOCS=1. -->

The policy holds the settings of the whole cluster. Every key can be changed at run time:

```sh
sempre config set lease_ttl_ms=5s
```

The policy is validated as a whole, so change keys that depend on each other in one command.

- A duration is a number of milliseconds, or has a unit: `500ms`, `2s`, `3min`, `1h`, `1d`.
- A size is a number of bytes, or has a unit: `512kB`, `16MB`, `1GB`. Units are powers of 1024.
- A boolean is `true` or `false`. `on`, `off`, `yes` and `no` are also accepted.
- On MariaDB and MySQL, one transaction counts as 4 kB of replication lag.
- [MongoDB](../engines/mongodb.md#parameters) has no lease and no lag in bytes, and refuses the keys
  that have no effect on it.

The [glossary](../concepts/glossary.md) defines sync set, lease and network path.
[Engines](../engines/README.md) lists the features that each database supports. The settings of a
single member are in its [config file](config-file.md).
";

/// `value` in the largest unit that divides it, as it can be typed.
fn with_unit(value: &str, units: &[(u64, &str)]) -> String {
    let number: u64 = value.parse().unwrap();
    let unit = units.iter().find(|(size, _)| number > 0 && number.is_multiple_of(*size));
    unit.map_or(value.to_owned(), |(size, name)| format!("{}{name}", number / size))
}

fn row(key: &Key, value: &str) -> String {
    let (kind, default) = match key.unit {
        Unit::Milliseconds => {
            ("duration".into(), with_unit(value, &[(60_000, "min"), (1_000, "s"), (1, "ms")]))
        }
        Unit::Bytes => ("size".into(), with_unit(value, &[(1 << 30, "GB"), (1 << 20, "MB")])),
        Unit::Count => ("integer".into(), value.into()),
        Unit::PartsPerMillion => ("parts per million".into(), value.into()),
        Unit::Name | Unit::Zone => ("name".into(), value.into()),
        Unit::Cron | Unit::TimeZone | Unit::Retention => ("text".into(), value.into()),
        Unit::Names => ("list".into(), value.into()),
        Unit::Flag => ("boolean".into(), value.into()),
        Unit::Addresses => ("addresses".into(), value.into()),
        Unit::Choice(words) => (format!("`{}`", words.join("`, `")), value.into()),
    };
    let typed = apply_policy_changes(&Policy::default(), &[(key.name.into(), default.clone())]);
    assert_eq!(typed, Ok(Policy::default()), "{}={default}", key.name);
    let default = if default.is_empty() { "empty".into() } else { format!("`{default}`") };
    format!("| `{}` | {kind} | {default} | {} |\n", key.name, key.meaning)
}

/// One section per topic, in the order in which the topics first appear.
fn reference() -> String {
    let mut sections: Vec<(&str, String)> = Vec::new();
    for (key, (_, default)) in KEYS.iter().zip(policy_pairs(&Policy::default())) {
        match sections.iter_mut().find(|(topic, _)| *topic == key.topic) {
            Some((_, rows)) => rows.push_str(&row(key, &default)),
            None => sections.push((key.topic, row(key, &default))),
        }
    }
    let header = "| Key | Type | Default | Description |\n|---|---|---|---|";
    sections.iter().fold(INTRODUCTION.to_owned(), |page, (topic, rows)| {
        format!("{page}\n## {topic}\n\n{header}\n{rows}")
    })
}

#[test]
fn policy_reference_is_current() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/policy.md");
    if std::env::var_os("SEMPRE_UPDATE_DOCS").is_some() {
        fs::write(&path, reference()).unwrap();
    }
    let page = fs::read_to_string(&path).unwrap_or_default();
    assert_eq!(page, reference(), "the page is stale: set SEMPRE_UPDATE_DOCS=1");
}
