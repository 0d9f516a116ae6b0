//! Reads the keys of one TOML table, and collects a message for each problem.

use sempre_api::units::parse_ms;
use sempre_model::{MemberId, host_port, policy::nearest};
use std::{
    net::Ipv6Addr,
    path::{Path, PathBuf},
    time::Duration,
};
use toml::{Table, Value};

/// The limit on a name, in characters. It keeps a report small.
const NAME_MAX: usize = 200;
/// The limit on a timeout: 30 days.
const TIMEOUT_MAX_MS: u64 = 30 * 86_400_000;

/// A table. Every key that is not asked for is unknown.
pub struct Keys<'a> {
    table: &'a Table,
    /// The base of relative paths.
    dir: &'a Path,
    known: Vec<&'static str>,
    problems: Vec<String>,
}

/// The known word that is meant, or else all of them.
pub fn suggestion(word: &str, known: &[&str]) -> String {
    match nearest(&word.to_lowercase(), known.iter().copied()) {
        Some(near) => format!("did you mean `{near}`?"),
        None => format!("expected one of {}", known.join(", ")),
    }
}

impl<'a> Keys<'a> {
    pub fn new(table: &'a Table, dir: &'a Path) -> Self {
        Self { table, dir, known: Vec::new(), problems: Vec::new() }
    }

    /// All problems, beginning with the unknown keys.
    pub fn finish(self) -> Vec<String> {
        let unknown = self.table.keys().filter(|key| !self.known.contains(&key.as_str()));
        let message = |key: &String| {
            format!("unknown key `{}`; {}", key.escape_debug(), suggestion(key, &self.known))
        };
        unknown.map(message).chain(self.problems).collect()
    }

    pub fn refuse(&mut self, problem: String) {
        self.problems.push(problem);
    }

    pub fn value(&mut self, key: &'static str) -> Option<&'a Value> {
        self.known.push(key);
        self.table.get(key)
    }

    pub fn required<T>(
        &mut self,
        key: &'static str,
        read: fn(&mut Self, &'static str) -> Option<T>,
    ) -> Option<T> {
        if !self.table.contains_key(key) {
            self.refuse(format!("`{key}` is missing"));
        }
        read(self, key)
    }

    fn converted<T>(
        &mut self,
        key: &'static str,
        expected: &str,
        convert: impl FnOnce(&Value) -> Option<T>,
    ) -> Option<T> {
        let converted = convert(self.value(key)?);
        if converted.is_none() {
            self.refuse(format!("`{key}` must be {expected}"));
        }
        converted
    }

    /// A string that has no control character, and no space at either end.
    fn line<T>(
        &mut self,
        key: &'static str,
        expected: &str,
        convert: impl FnOnce(&str) -> Option<T>,
    ) -> Option<T> {
        let is_plain = |text: &&str| {
            !text.is_empty() && text.trim() == *text && !text.contains(char::is_control)
        };
        self.converted(key, expected, |value| convert(value.as_str().filter(is_plain)?))
    }

    pub fn text(&mut self, key: &'static str) -> Option<String> {
        self.converted(key, "a text in quotes, and not empty", |value| {
            let text = value.as_str()?;
            (!text.trim().is_empty() && !text.contains('\0')).then(|| text.to_owned())
        })
    }

    pub fn name(&mut self, key: &'static str) -> Option<String> {
        let expected = format!(
            "one line of 1 to {NAME_MAX} characters in quotes, without a space at either end"
        );
        self.line(key, &expected, |text| (text.chars().count() <= NAME_MAX).then(|| text.into()))
    }

    pub fn member(&mut self, key: &'static str) -> Option<MemberId> {
        self.line(key, "the name of a member, in quotes", |text| MemberId::new(text).ok())
    }

    pub fn path(&mut self, key: &'static str) -> Option<PathBuf> {
        let dir = self.dir;
        self.line(key, "a path in quotes, without `~`, `$` or a space at either end", |text| {
            // No shell expands these.
            (!text.starts_with(['~', '$'])).then(|| dir.join(text).components().collect())
        })
    }

    pub fn flag(&mut self, key: &'static str) -> bool {
        self.converted(key, "true or false, without quotes", Value::as_bool).unwrap_or(false)
    }

    pub fn duration(&mut self, key: &'static str) -> Option<Duration> {
        self.line(
            key,
            "a duration with a unit, such as \"30s\" or \"5min\", up to 30 days",
            |text| {
                let ms = parse_ms(text).filter(|_| text.ends_with(char::is_alphabetic))?;
                (1..=TIMEOUT_MAX_MS).contains(&ms).then(|| Duration::from_millis(ms))
            },
        )
    }

    pub fn status(&mut self, key: &'static str) -> Option<u16> {
        self.converted(key, "an HTTP status from 200 to 599, without quotes", |value| {
            u16::try_from(value.as_integer()?).ok().filter(|status| (200..600).contains(status))
        })
    }

    pub fn address(&mut self, key: &'static str) -> Option<String> {
        self.line(key, "\"HOST:PORT\", such as \"10.0.0.5:8080\" or \"[::1]:8080\"", |text| {
            let (host, _) = host_port::split(text, None)?;
            let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
            let is_host = match text.starts_with('[') {
                true => host.parse::<Ipv6Addr>().is_ok(),
                false => host.len() <= NAME_MAX && host.chars().all(is_allowed),
            };
            is_host.then(|| text.to_owned())
        })
    }

    pub fn url(&mut self, key: &'static str) -> Option<String> {
        self.line(key, "a URL in quotes that begins with http:// or https://", |text| {
            let url = reqwest::Url::parse(text).ok()?;
            let is_short = url.host_str()?.len() <= NAME_MAX;
            (is_short && ["http", "https"].contains(&url.scheme())).then(|| text.to_owned())
        })
    }
}
