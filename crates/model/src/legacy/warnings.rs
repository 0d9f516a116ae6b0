//! The keys of the warnings in the cluster state, which are derived from their texts.

/// The units that follow a measurement in a warning.
const UNITS: &str = "ms s min h d B kB MB GB TB PB % transaction transactions";

/// The key under which the cluster state keeps a reported warning: its summary without
/// measurements. A Raft leader of 0.4.0 finds the warning by this key.
pub fn key(what: &str) -> String {
    // A Raft leader that started after a member was lost has never received its heartbeats.
    let unheard = what.strip_prefix("this member has received no heartbeat from ");
    if let Some(member) = unheard.or(what.split_once(" is silent:").map(|(member, _)| member)) {
        return format!("{member} is silent");
    }
    let mut words: Vec<&str> = Vec::new();
    for word in what.split(' ') {
        let is_number = |word: &&str| word.trim_start_matches('(').parse::<f64>().is_ok();
        match UNITS.split(' ').any(|unit| unit == word.trim_end_matches([',', ':', ')'])) {
            true if words.last().is_some_and(is_number) => drop(words.pop()),
            _ => words.push(word),
        }
    }
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn measurements_do_not_make_a_new_warning() {
        for (one, other, is_same) in [
            ("m2 is 900 kB behind", "m2 is 1.5 GB behind", true),
            ("m2 is 1 transaction behind", "m2 is 20 transactions behind", true),
            ("no drill has run for 3 d, since", "no drill has run for 4 d, since", true),
            (
                "m2 is silent: its last heartbeat arrived 3.0 s ago",
                "this member has received no heartbeat from m2",
                true,
            ),
            ("2 is 1 MB behind", "3 is 1 MB behind", false),
            ("network path 10.0.0.1 to a is down", "network path 10.0.1.1 to a is down", false),
        ] {
            assert_eq!(key(one) == key(other), is_same, "{one}, {other}");
        }
    }
}
