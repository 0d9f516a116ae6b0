//! Galera's provider options that the cluster's parameters can set.

use std::collections::BTreeMap;

/// The parameter.
pub const PROVIDER_OPTIONS: &str = "wsrep_provider_options";

pub(super) const SUSPECT: &str = "evs.suspect_timeout";
pub(super) const SUSPECT_DEFAULT: &str = "PT0.5S";
const INACTIVE: &str = "evs.inactive_timeout";
/// The timeouts, with sempre's defaults. A lost member is evicted after the first, or after the
/// second if no other member suspects it. That suffices for a server that briefly gets no CPU time.
const TIMEOUTS: [(&str, &str); 3] =
    [(SUSPECT, SUSPECT_DEFAULT), (INACTIVE, "PT1.5S"), ("gmcast.peer_timeout", "PT1S")];
/// Galera does not start with a timeout below three keepalive periods, seconds.
const TIMEOUT_MIN_S: f64 = 0.3;
const TIMEOUT_MAX_S: f64 = 3_600.0;
const SIZES: [&str; 2] = ["gcache.size", "gcache.page_size"];
const FLOW_CONTROL_LIMIT: &str = "gcs.fc_limit";

fn seconds(value: &str) -> Option<f64> {
    let number = value.strip_prefix("PT")?.strip_suffix('S')?;
    let is_decimal = number.starts_with(|c: char| c.is_ascii_digit())
        && number.ends_with(|c: char| c.is_ascii_digit())
        && !number.contains(['e', 'E']);
    number.parse().ok().filter(|n| is_decimal && (TIMEOUT_MIN_S..=TIMEOUT_MAX_S).contains(n))
}

/// The options in a value of the parameter, and the default timeouts.
pub(crate) fn parse(text: &str) -> Result<BTreeMap<&str, &str>, String> {
    let mut options = BTreeMap::from(TIMEOUTS);
    let is_count = |number: &str| !number.starts_with(['+', '0']) && number.parse::<u32>().is_ok();
    for option in text.split(';').map(str::trim).filter(|option| !option.is_empty()) {
        let (name, value) = option.split_once('=').unwrap_or((option, ""));
        let (name, value) = (name.trim(), value.trim());
        let (is_valid, expected) = if SIZES.contains(&name) {
            (value.strip_suffix(['M', 'G']).is_some_and(is_count), "a size such as 512M or 4G")
        } else if name == FLOW_CONTROL_LIMIT {
            (is_count(value), "a positive number")
        } else if TIMEOUTS.iter().any(|(known, _)| *known == name) {
            (seconds(value).is_some(), "a time from PT0.3S to PT3600S")
        } else {
            let known =
                [&SIZES[..], &[FLOW_CONTROL_LIMIT], &TIMEOUTS.map(|(name, _)| name)].concat();
            return Err(format!(
                "`{PROVIDER_OPTIONS}` cannot set `{name}`; it takes only {}",
                known.join(", ")
            ));
        };
        if !is_valid {
            return Err(format!("`{name}` in `{PROVIDER_OPTIONS}` is `{value}`; use {expected}"));
        }
        options.insert(name, value);
    }
    match seconds(options[SUSPECT]) <= seconds(options[INACTIVE]) {
        true => Ok(options),
        false => {
            Err(format!("`{SUSPECT}` exceeds `{INACTIVE}` ({}); raise both", options[INACTIVE]))
        }
    }
}

/// The options for a server with these cluster parameters.
pub(crate) fn chosen(parameters: &BTreeMap<String, String>) -> BTreeMap<&str, &str> {
    let asked = parameters.get(PROVIDER_OPTIONS).and_then(|text| parse(text).ok());
    asked.unwrap_or_else(|| TIMEOUTS.into())
}

/// Whether these cluster parameters leave the suspect timeout at sempre's default.
pub fn has_default_suspect_timeout(parameters: &BTreeMap<String, String>) -> bool {
    chosen(parameters)[SUSPECT] == SUSPECT_DEFAULT
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_options_with_which_galera_starts_are_accepted() {
        let options = parse("gcache.size = 4G; evs.suspect_timeout=PT1.5S;").unwrap();
        assert_eq!((options["gcache.size"], options[SUSPECT]), ("4G", "PT1.5S"));
        for (text, why) in [
            ("socket.ssl=no", "cannot set `socket.ssl`"),
            ("gcache.size=4G\"", "a size"),
            ("gcs.fc_limit", "a positive number"),
            ("evs.suspect_timeout=PT0.1S", "a time"),
            ("evs.suspect_timeout=PT5S", "raise both"),
        ] {
            assert!(parse(text).unwrap_err().contains(why), "{text}");
        }
    }
}
