//! The descriptions of the conditions, for `sempre explain` and the reference page.

use sempre_model::{Condition, condition::causes_of};
use std::fmt::Write;

/// The explanation of a condition, followed by a list of its severity, commands and causes.
pub fn describe(condition: Condition) -> String {
    let mut text =
        format!("{}\n\n- Severity: {}\n", condition.explanation(), condition.severity().as_str());
    let commands = |discards: bool| {
        let all = condition.remedies().iter().filter(|it| it.discards_data() == discards);
        let commands = all.filter_map(|it| it.command());
        Vec::from_iter(commands.map(|remedy| format!("`sempre {remedy}`")))
    };
    let causes = causes_of(condition).into_iter().map(|cause| format!("`{}`", cause.id()));
    for (label, list) in [
        ("Commands", commands(false)),
        ("Last resort, which can discard data", commands(true)),
        ("Can follow from", causes.collect()),
    ] {
        if !list.is_empty() {
            // Writing to a string does not fail.
            let _written = writeln!(text, "- {label}: {}", list.join(", "));
        }
    }
    text
}
