//! Converts the end of a `csvlog` or `jsonlog` file to lines in the format of `stderr`. The text
//! may begin in the middle of a record.

use serde_json::Value;

/// The CSV columns of the time, the severity, the message, the detail and the hint.
const COLUMNS: [usize; 5] = [0, 11, 13, 14, 15];
/// The JSON keys of the same fields.
const KEYS: [&str; 5] = ["timestamp", "error_severity", "message", "detail", "hint"];

fn render([time, severity, message, detail, hint]: [&str; 5]) -> String {
    let parts = [(severity, message), ("DETAIL", detail), ("HINT", hint)];
    let present = parts.into_iter().filter(|(_, text)| !text.is_empty());
    present.map(|(level, text)| format!("{time} {level}:  {text}\n")).collect()
}

pub(super) fn from_json(text: &str) -> String {
    let records = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    records.map(|record| render(KEYS.map(|key| record[key].as_str().unwrap_or_default()))).collect()
}

pub(super) fn from_csv(text: &str) -> String {
    let mut lines = String::new();
    let mut record = String::new();
    for line in text.split_inclusive('\n') {
        if record.is_empty() && !begins_with_date(line) {
            continue;
        }
        record += line;
        // After an odd number of quotes, a field continues on the next line.
        if record.matches('"').count().is_multiple_of(2) {
            let fields = split(&std::mem::take(&mut record));
            lines += &render(COLUMNS.map(|column| fields.get(column).map_or("", String::as_str)));
        }
    }
    lines
}

fn begins_with_date(line: &str) -> bool {
    let shape = line.bytes().take(14).map(|byte| if byte.is_ascii_digit() { b'0' } else { byte });
    shape.eq(*b"0000-00-00 00:")
}

fn split(record: &str) -> Vec<String> {
    let (mut fields, mut field, mut quoted) = (Vec::new(), String::new(), false);
    let mut chars = record.chars().peekable();
    while let Some(c) = chars.next() {
        match c {
            '"' if quoted && chars.next_if_eq(&'"').is_some() => field.push('"'),
            '"' => quoted = !quoted,
            ',' | '\n' if !quoted => fields.push(std::mem::take(&mut field)),
            _ => field.push(c),
        }
    }
    fields
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_become_lines_after_a_partial_record() {
        let expected = "2026-01-02 03:04 FATAL:  no \"a,\nb\"\n2026-01-02 03:04 HINT:  c\n";
        let csv = "cut\",,\n2026-01-02 03:04,,,1,,,,,,,,FATAL,XX,\"no \"\"a,\nb\"\"\",,\"c\",\n";
        assert_eq!(from_csv(csv), expected);
        let json = r#"{"timestamp":"2026-01-02 03:04","error_severity":"FATAL","message":"no \"a,\nb\"","hint":"c"}"#;
        assert_eq!(from_json(&format!("cut\"}}\n{json}\n")), expected);
    }
}
