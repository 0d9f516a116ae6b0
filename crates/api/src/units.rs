//! Parsing and formatting of sizes, durations, times and log distances.

mod timestamp;

pub use timestamp::{BadTime, parse_time};

use sempre_model::Engine;
use std::time::Duration;

/// Parses a size: `1048576`, `16kB`, `64MB`, `1 GB`, `1TB`, `2MiB`. Units are case-insensitive
/// powers of 1024, as in PostgreSQL.
pub fn parse_bytes(text: &str) -> Option<u64> {
    parse_scaled(text, |unit| match unit {
        "" | "b" => Some(1),
        "k" | "kb" | "kib" => Some(1 << 10),
        "m" | "mb" | "mib" => Some(1 << 20),
        "g" | "gb" | "gib" => Some(1 << 30),
        "t" | "tb" | "tib" => Some(1 << 40),
        _ => None,
    })
}

/// Parses a duration into milliseconds: `500`, `500ms`, `2s`, `1.5s`, `3min`, `1h`, `1d`.
pub fn parse_ms(text: &str) -> Option<u64> {
    parse_scaled(text, |unit| match unit {
        "" | "ms" => Some(1),
        "s" | "sec" => Some(1_000),
        "m" | "min" => Some(60_000),
        "h" => Some(3_600_000),
        "d" => Some(86_400_000),
        _ => None,
    })
}

/// Parses a decimal number and a unit. The result must be exact: `1.5s` is 1500, and `0.0001ms` is
/// rejected.
fn parse_scaled(text: &str, scale_of: fn(&str) -> Option<u64>) -> Option<u64> {
    let text = text.trim();
    let split = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(split);
    let scale = scale_of(&unit.trim_start().to_ascii_lowercase())?;
    match number.split_once('.') {
        None => number.parse::<u64>().ok()?.checked_mul(scale),
        Some((whole, fraction)) if fraction.len() <= 9 && !fraction.is_empty() => {
            let parts = 10u128.pow(u32::try_from(fraction.len()).ok()?);
            let fraction = u128::from(fraction.parse::<u64>().ok()?) * u128::from(scale);
            let whole = u128::from(whole.parse::<u64>().ok()?) * u128::from(scale);
            (fraction % parts == 0).then_some(())?;
            u64::try_from(whole + fraction / parts).ok()
        }
        Some(_) => None,
    }
}

/// Formats a size: `0 B`, `8 kB`, `1.5 MB`.
pub fn show_bytes(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["kB", "MB", "GB", "TB", "PB"];
    if bytes < 1024 {
        return format!("{bytes} B");
    }
    let mut value = bytes as f64 / 1024.0;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    if value < 10.0 && value.fract() >= 0.05 {
        format!("{value:.1} {}", UNITS[unit])
    } else {
        format!("{value:.0} {}", UNITS[unit])
    }
}

/// Formats a distance between two log positions in the engine's unit: `8 kB`, `2 transactions`.
pub fn show_distance(engine: Engine, distance: u64) -> String {
    match engine.transactions(distance) {
        None => show_bytes(distance),
        Some(1) => "1 transaction".into(),
        Some(count) => format!("{count} transactions"),
    }
}

/// Formats a duration: `90 ms`, `1.5 s`, `3 min`, `2 h`, `5 d`.
pub fn show_ms(ms: u64) -> String {
    match ms {
        0..1_000 => format!("{ms} ms"),
        1_000..60_000 => format!("{:.1} s", ms as f64 / 1_000.0),
        60_000..7_200_000 => format!("{} min", ms / 60_000),
        7_200_000..172_800_000 => format!("{} h", ms / 3_600_000),
        _ => format!("{} d", ms / 86_400_000),
    }
}

/// Formats a time as RFC 3339 in UTC, without trailing zeros in the fraction.
pub fn show_time(unix_ms: u64) -> String {
    match jiff::civil::datetime(1970, 1, 1, 0, 0, 0, 0).checked_add(Duration::from_millis(unix_ms))
    {
        Ok(time) => format!("{time}Z"),
        Err(_) => format!("{unix_ms} ms"),
    }
}

/// Formats a time in UTC without a zone: `2026-01-31 12:00:05`.
pub fn show_time_short(unix_ms: u64) -> String {
    let text = show_time(unix_ms / 1_000 * 1_000);
    text.trim_end_matches('Z').replace('T', " ")
}

/// Formats a time so that every command accepts it as input: `2026-01-31 12:00:05Z`.
pub fn show_time_zoned(unix_ms: u64) -> String {
    show_time_short(unix_ms) + "Z"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_parsed_and_formatted() {
        for (text, bytes) in [
            ("0", 0),
            ("1048576", 1 << 20),
            ("16kB", 16 << 10),
            ("64MB", 64 << 20),
            ("1 GB", 1 << 30),
            ("1.5MiB", 3 << 19),
            ("2tb", 2 << 40),
        ] {
            assert_eq!(parse_bytes(text), Some(bytes), "{text}");
        }
        for bad in
            ["", "MB", "-1", "1XB", "1..5MB", "1.MB", "99999999999999999999", "99999999TB", "ä"]
        {
            assert_eq!(parse_bytes(bad), None, "{bad}");
        }
        let shown: Vec<_> = [0, 1023, 1024, 1536, 20 << 20, u64::MAX].map(show_bytes).into();
        assert_eq!(shown, ["0 B", "1023 B", "1 kB", "1.5 kB", "20 MB", "16384 PB"]);
    }

    #[test]
    fn durations_are_parsed() {
        for (text, ms) in
            [("5", 5), ("500ms", 500), ("2s", 2_000), ("1.5s", 1_500), ("3min", 180_000)]
        {
            assert_eq!(parse_ms(text), Some(ms), "{text}");
        }
        for bad in ["", "s", "0.0001ms", "1w", "-2s"] {
            assert_eq!(parse_ms(bad), None, "{bad}");
        }
    }

    #[test]
    fn times_are_formatted_in_utc() {
        let noon = 1_769_860_800_000;
        assert_eq!(show_time(noon), "2026-01-31T12:00:00Z");
        assert_eq!(show_time_short(noon + 5), "2026-01-31 12:00:00");
        assert_eq!(show_time(noon + 250), "2026-01-31T12:00:00.25Z");
        assert_eq!(show_time(253_402_300_799_999), "9999-12-31T23:59:59.999Z");
        assert_eq!(show_time(u64::MAX), format!("{} ms", u64::MAX));
    }
}
