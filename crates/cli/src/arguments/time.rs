//! Parses the times that options name.

use crate::terminal::fail::Fail;
use sempre_api::units;

/// The time that an option names, in ms since 1970.
pub fn parse_time(text: &str, option: &str) -> Result<u64, Fail> {
    units::parse_time(text).map_err(|error| {
        Fail::usage(format!("`{text}` cannot be used as {option}"), error.to_string(), error.hint())
    })
}
