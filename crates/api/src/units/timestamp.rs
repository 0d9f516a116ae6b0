//! Parses points in time as sempre, psql, mysql and `date` print them, and relative times.
//!
//! Ambiguous text is rejected. `docs/reference/input-formats.md` lists the formats.

use jiff::{
    Span, Timestamp,
    civil::{Date, DateTime, Time},
    tz::{Offset, TimeZone},
};

/// The longest text that is examined. The longest real format has about 60 characters.
const TEXT_MAX: usize = 100;

const MONTHS: [&str; 12] = [
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];
const WEEKDAYS: [&str; 7] =
    ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];

/// Offsets in minutes east of UTC, and the abbreviations that PostgreSQL reads as each of them.
const ABBREVIATIONS: [(i32, &[&str]); 23] = [
    (-600, &["hst"]),
    (-540, &["akst"]),
    (-480, &["pst", "akdt"]),
    (-420, &["mst", "pdt"]),
    (-360, &["mdt"]),
    (-300, &["est", "cdt"]),
    (-240, &["edt", "ast"]),
    (-210, &["nst"]),
    (-180, &["adt"]),
    (-150, &["ndt"]),
    (0, &["z", "utc", "gmt", "wet"]),
    (60, &["cet", "bst", "wat"]),
    (120, &["cest", "eet", "sast"]),
    (180, &["eest", "msk", "eat", "idt"]),
    (300, &["pkt"]),
    (480, &["hkt", "awst"]),
    (540, &["jst", "kst"]),
    (570, &["acst"]),
    (600, &["aest"]),
    (630, &["acdt"]),
    (660, &["aedt"]),
    (720, &["nzst"]),
    (780, &["nzdt"]),
];
/// Abbreviations that several populous regions use for different offsets.
const AMBIGUOUS_ABBREVIATIONS: [&str; 2] = ["cst", "ist"];

/// Why a time could not be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadTime {
    /// The offset from UTC cannot be determined.
    #[error("it has no time zone, or its time zone is ambiguous")]
    NoZone,
    /// The text is not a time.
    #[error("its format is not recognized, or the order of day and month is ambiguous")]
    Unreadable,
}

impl BadTime {
    /// What to write instead.
    pub fn hint(self) -> &'static str {
        match self {
            BadTime::NoZone => {
                "Append `UTC` to a time that sempre printed. Otherwise append an offset such as \
                 `+01:00`, or `local` for the time zone of this machine."
            }
            BadTime::Unreadable => {
                "Use a form such as 2026-01-31T03:00:00Z, '2026-01-31 03:00:00+01', '10 minutes ago' or 'in 2 hours'."
            }
        }
    }
}

/// Parses a point in time into ms since 1970. Digits beyond milliseconds are dropped.
///
/// sempre prints UTC and mysql prints local time, both without a zone. Such a time is accepted only
/// where the two are the same. The caller should show the result to the user.
pub fn parse_time(text: &str) -> Result<u64, BadTime> {
    parse_time_at(text, Timestamp::now(), &TimeZone::system())
}

fn parse_time_at(text: &str, now: Timestamp, local: &TimeZone) -> Result<u64, BadTime> {
    let words: Vec<_> = text.trim().trim_matches(['\'', '"', '#']).split_whitespace().collect();
    let text = words.join(" ").to_ascii_lowercase();
    if !text.is_ascii() || text.len() > TEXT_MAX {
        return Err(BadTime::Unreadable);
    }
    let time = match relative(&text, now).or_else(|| unix_time(&text)) {
        Some(time) => time,
        None => Fields::read(&text, local).ok_or(BadTime::Unreadable)?.resolve(local)?,
    };
    u64::try_from(time.as_millisecond()).map_err(|_| BadTime::Unreadable)
}

/// `now`, `10 minutes ago`, `in 1h 30m`.
fn relative(text: &str, now: Timestamp) -> Option<Timestamp> {
    if text == "now" {
        return Some(now);
    }
    let past = text.strip_suffix(" ago");
    let length = past.or(text.strip_prefix("in ")).or(text.strip_suffix(" from now"))?;
    let span: Span = match length.split_once(' ') {
        Some(("a" | "an", unit)) => format!("1 {unit}").parse().ok()?,
        _ => length.parse().ok()?,
    };
    if span.is_negative() {
        return None;
    }
    let span = if past.is_some() { span.negate() } else { span };
    Some(now.to_zoned_datetime(TimeZone::UTC).checked_add(span).ok()?.timestamp())
}

/// Seconds since 1970 as in the metrics, or milliseconds as in the JSON output.
fn unix_time(text: &str) -> Option<Timestamp> {
    let (whole, nanoseconds) = split_fraction(text.trim_start_matches('@'))?;
    match whole.len() {
        13 => Timestamp::from_millisecond(number(whole)?).ok(),
        // Without `@`, 2026013103 is more likely a date and an hour.
        10 if !text.starts_with("20") => Timestamp::new(number(whole)?, nanoseconds).ok(),
        _ => None,
    }
}

/// The parts of a calendar time. Formats differ in their order, so each is recognized by its shape.
#[derive(Default)]
struct Fields {
    date: Option<Date>,
    /// The date in the formats that name the month.
    year: Option<i16>,
    month: Option<i8>,
    day: Option<i8>,
    weekday: Option<i8>,
    clock: Option<Time>,
    afternoon: Option<bool>,
    zones: Vec<TimeZone>,
    /// No default applies to the zone: the text is ISO 8601, or its abbreviation is ambiguous.
    needs_zone: bool,
}

impl Fields {
    fn read(text: &str, local: &TimeZone) -> Option<Self> {
        let mut fields = Self::default();
        for word in text.split(' ').map(|word| word.trim_end_matches(',')) {
            if word.starts_with(|c: char| c.is_ascii_digit()) {
                fields.read_numeric(word, local)?;
            } else {
                fields.read_name(word, local)?;
            }
        }
        Some(fields)
    }

    fn read_numeric(&mut self, word: &str, local: &TimeZone) -> Option<()> {
        let iso = word.split_once('t').and_then(|(day, rest)| Some((date(day)?, rest)));
        if let Some((day, rest)) = iso {
            self.needs_zone = true;
            set(&mut self.date, day)?;
            return self.read_clock(rest, local);
        }
        match word.len() {
            _ if word.contains(':') => self.read_clock(word, local),
            1 | 2 => set(&mut self.day, number(word)?),
            4 => set(&mut self.year, number(word)?),
            _ => set(&mut self.date, date(word)?),
        }
    }

    /// A time of day, which a zone may follow without a space.
    fn read_clock(&mut self, word: &str, local: &TimeZone) -> Option<()> {
        let end = word.find(|c: char| !c.is_ascii_digit() && !":.,".contains(c));
        let (clock, suffix) = word.split_at(end.unwrap_or(word.len()));
        let (clock, nanoseconds) = split_fraction(clock)?;
        let time = match sexagesimal(clock)?[..] {
            [hour, minute] if nanoseconds == 0 => Time::new(hour, minute, 0, 0),
            [hour, minute, second] => Time::new(hour, minute, second, nanoseconds),
            _ => return None,
        };
        set(&mut self.clock, time.ok()?)?;
        if suffix.is_empty() { Some(()) } else { self.read_name(suffix, local) }
    }

    fn read_name(&mut self, word: &str, local: &TimeZone) -> Option<()> {
        let position = |names: &[&str]| {
            let found = names.iter().position(|name| word.len() >= 3 && name.starts_with(word));
            i8::try_from(found? + 1).ok()
        };
        if let Some(month) = position(&MONTHS) {
            return set(&mut self.month, month);
        }
        if let Some(weekday) = position(&WEEKDAYS) {
            return set(&mut self.weekday, weekday);
        }
        match word {
            "am" | "pm" => set(&mut self.afternoon, word == "pm")?,
            "local" => self.zones.push(local.clone()),
            _ if AMBIGUOUS_ABBREVIATIONS.contains(&word) => self.needs_zone = true,
            _ => self.zones.push(zone(word)?),
        }
        Some(())
    }

    fn civil(&self) -> Option<DateTime> {
        let date = match (self.date, self.year, self.month, self.day) {
            (Some(date), None, None, None) => date,
            (None, Some(year), Some(month), Some(day)) => Date::new(year, month, day).ok()?,
            _ => return None,
        };
        if self.weekday.is_some_and(|weekday| weekday != date.weekday().to_monday_one_offset()) {
            return None;
        }
        let clock = self.clock.unwrap_or(Time::midnight());
        let hour = match self.afternoon {
            None => clock.hour(),
            Some(_) if !(1..=12).contains(&clock.hour()) => return None,
            Some(afternoon) => clock.hour() % 12 + 12 * i8::from(afternoon),
        };
        Some(date.to_datetime(clock.with().hour(hour).build().ok()?))
    }

    /// The point in time, if all possible zones agree on it.
    fn resolve(&self, local: &TimeZone) -> Result<Timestamp, BadTime> {
        let civil = self.civil().ok_or(BadTime::Unreadable)?;
        let defaults = [TimeZone::UTC, local.clone()];
        let use_defaults = self.zones.is_empty() && !self.needs_zone;
        let zones = if use_defaults { &defaults[..] } else { &self.zones[..] };
        // A change of daylight saving time skips or repeats an hour.
        let mut times = zones.iter().map(|z| z.to_ambiguous_timestamp(civil).unambiguous().ok());
        let first = times.next().flatten().ok_or(BadTime::NoZone)?;
        if times.all(|time| time == Some(first)) { Ok(first) } else { Err(BadTime::NoZone) }
    }
}

/// Fails if the field appears twice.
fn set<T>(field: &mut Option<T>, value: T) -> Option<()> {
    field.replace(value).is_none().then_some(())
}

fn number<T: std::str::FromStr>(digits: &str) -> Option<T> {
    digits.bytes().all(|byte| byte.is_ascii_digit()).then(|| digits.parse().ok())?
}

/// The text before a decimal separator, and the fraction in nanoseconds.
fn split_fraction(text: &str) -> Option<(&str, i32)> {
    match text.split_once(['.', ',']) {
        None => Some((text, 0)),
        Some((_, fraction)) if !(1..=9).contains(&fraction.len()) => None,
        Some((whole, fraction)) => Some((whole, number(&format!("{fraction:0<9}"))?)),
    }
}

/// The numbers of `3:04:05` or `030405`.
fn sexagesimal(text: &str) -> Option<Vec<i8>> {
    let parts: Vec<&str> = match text.len() {
        4 | 6 if !text.contains(':') => {
            (0..text.len()).step_by(2).map(|at| &text[at..at + 2]).collect()
        }
        _ => text.split(':').collect(),
    };
    if parts[0].len() > 2 || parts[1..].iter().any(|part| part.len() != 2) {
        return None;
    }
    parts.into_iter().map(number).collect()
}

fn date(word: &str) -> Option<Date> {
    let parts: Vec<&str> = word.split(['-', '/', '.']).collect();
    let date = |year: i16, month, day| Date::new(year, number(month)?, number(day)?).ok();
    match parts[..] {
        [all] if all.len() == 8 => date(number(&all[..4])?, &all[4..6], &all[6..]),
        // mysqlbinlog leaves out the century.
        [all] if all.len() == 6 => date(2000 + number::<i16>(&all[..2])?, &all[2..4], &all[4..]),
        [year, month, day] if year.len() == 4 => date(number(year)?, month, day),
        [_, _, year] if year.len() != 4 => None,
        [day, month, year] if word.contains('.') => date(number(year)?, month, day),
        // PostgreSQL's DateStyle puts either the month or the day first.
        [first, second, year] => {
            let year = number(year)?;
            match (date(year, first, second), date(year, second, first)) {
                (Some(one), Some(other)) if one != other => None,
                (one, other) => one.or(other),
            }
        }
        _ => None,
    }
}

/// `+01`, `-0330`, `cet` or `europe/berlin`.
fn zone(word: &str) -> Option<TimeZone> {
    let seconds = if let Some(digits) = word.strip_prefix(['+', '-']) {
        let parts = sexagesimal(digits).filter(|parts| parts.len() <= 3)?;
        if parts[0] > 23 || parts.iter().any(|part| *part > 59) {
            return None;
        }
        let seconds: i32 = parts.iter().zip([3600, 60, 1]).map(|(n, s)| i32::from(*n) * s).sum();
        if word.starts_with('-') { -seconds } else { seconds }
    } else if word.contains('/') {
        return TimeZone::get(word).ok();
    } else {
        ABBREVIATIONS.iter().find(|(_, names)| names.contains(&word))?.0 * 60
    };
    Some(TimeZone::fixed(Offset::from_seconds(seconds).ok()?))
}

#[cfg(test)]
mod tests;
