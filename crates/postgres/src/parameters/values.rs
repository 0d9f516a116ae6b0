//! Parses parameter values as PostgreSQL does.

/// A boolean: `on`, `off`, `true`, `false`, `yes`, `no`, `1`, `0`, or an unambiguous prefix.
pub fn parse_boolean(value: &str) -> Option<bool> {
    let value = value.trim().to_ascii_lowercase();
    let spells = |words: [&str; 4]| words.iter().any(|word| word.starts_with(&value));
    match (spells(["on", "true", "yes", "1"]), spells(["off", "false", "no", "0"])) {
        (true, false) => Some(true),
        (false, true) => Some(false),
        _ => None,
    }
}

/// An integer without a unit: decimal, octal, hexadecimal, or a fraction, which is rounded.
pub fn parse_integer(value: &str) -> Option<u64> {
    let value = value.trim().to_ascii_lowercase();
    let value = value.strip_prefix('+').unwrap_or(&value);
    if let Some(digits) = value.strip_prefix("0x") {
        return u64::from_str_radix(digits, 16).ok();
    }
    if value.contains(['.', 'e']) {
        let number = value.parse::<f64>().ok().filter(|n| n.is_finite() && *n >= 0.0)?;
        return Some(number.round_ties_even() as u64);
    }
    u64::from_str_radix(value, if value.starts_with('0') { 8 } else { 10 }).ok()
}

/// The usual spelling of a value of one of the parameters that sempre interprets. Other values
/// are returned as they are. `name` is in lower case.
pub(crate) fn canonical(name: &str, value: &str) -> String {
    let lower = value.trim().to_ascii_lowercase();
    let known = match (name, lower.as_str()) {
        ("wal_level", "archive" | "hot_standby") => Some("replica".to_owned()),
        // Enumerations have aliases, but no prefixes.
        ("synchronous_commit" | "huge_pages", "true" | "yes" | "1") => Some("on".to_owned()),
        ("wal_level" | "synchronous_commit" | "huge_pages", _) => Some(lower.clone()),
        ("ssl", _) => parse_boolean(value).map(|on| if on { "on" } else { "off" }.to_owned()),
        ("max_wal_senders" | "max_replication_slots", _) => {
            parse_integer(value).map(|number| number.to_string())
        }
        _ => None,
    };
    known.unwrap_or_else(|| value.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn booleans_accept_unambiguous_prefixes() {
        for on in ["on", "ON", "t", "Tru", "y", "yes", "1"] {
            assert_eq!(parse_boolean(on), Some(true), "{on}");
        }
        for off in ["of", "off", "F", "n", "no", "0"] {
            assert_eq!(parse_boolean(off), Some(false), "{off}");
        }
        for neither in ["", "o", "onn", "2", "10"] {
            assert_eq!(parse_boolean(neither), None, "{neither}");
        }
    }

    #[test]
    fn integers_accept_other_bases_and_fractions() {
        for (text, number) in [("0", 0), (" +40 ", 40), ("010", 8), ("0x1E", 30), ("2.5e1", 25)] {
            assert_eq!(parse_integer(text), Some(number), "{text}");
        }
        for text in ["", "-1", "09", "many", "1MB"] {
            assert_eq!(parse_integer(text), None, "{text}");
        }
    }
}
