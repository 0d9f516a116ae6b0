//! Compares the settings that an engine's crate writes with their reference page.
//!
//! The names and values on the page are generated. Each reason is written on the page itself.

use std::{collections::BTreeMap, fs};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/server-settings.md");
/// The last line of the head of a table.
const RULE: &str = "|---|---|---|\n";

/// The settings in a file of `name = value` lines. Those of a later section have its name as a prefix.
fn parse(file: &str) -> BTreeMap<String, String> {
    let (mut settings, mut prefix) = (BTreeMap::<String, String>::new(), String::new());
    for line in file.lines().filter(|line| !line.starts_with('#')) {
        if let Some((name, value)) = line.split_once(" =") {
            let value = value.trim().trim_matches(['\'', '"']);
            let known = settings.entry(format!("{prefix}{name}")).or_default();
            // Any other repeated setting overrides the earlier one.
            *known = match name.ends_with("_add") && !known.is_empty() {
                true => format!("{known};{value}"),
                false => value.to_owned(),
            };
        } else if line.starts_with('[') && !settings.is_empty() {
            prefix = format!("{line} ");
        }
    }
    settings
}

/// Asserts that the first table after `heading` explains exactly the settings in `files`. These are
/// the configurations of different members and roles, and a value in which they differ is shown as
/// "varies". `SEMPRE_UPDATE_DOCS=1` rewrites the table, and keeps the reasons.
#[track_caller]
pub fn assert_explains(heading: &str, files: &[String]) {
    let mut values = BTreeMap::new();
    for (name, value) in files.iter().flat_map(|file| parse(file)) {
        let quote = if value.contains(' ') { "'" } else { "" };
        let value = match value.is_empty() {
            true => "empty".into(),
            false => format!("`{quote}{value}{quote}`"),
        };
        let known = values.entry(name).or_insert_with(|| value.clone());
        if *known != value {
            *known = "varies".into();
        }
    }
    // The tests of several crates may rewrite the page concurrently.
    let lock = fs::File::open(PAGE).unwrap();
    lock.lock().unwrap();
    let page = fs::read_to_string(PAGE).unwrap();
    let section = page.find(&format!("# {heading}\n")).expect("the page has the heading");
    let begin = section + page[section..].find(RULE).expect("a table follows") + RULE.len();
    let rows: Vec<_> =
        page[begin..].split_inclusive('\n').take_while(|row| row.starts_with('|')).collect();
    let (mut table, mut unexplained) = (String::new(), Vec::new());
    for (name, value) in &values {
        let start = format!("| `{name}` |");
        let cells = rows.iter().find_map(|row| row.strip_prefix(&start)?.rsplit('|').nth(1));
        let reason = cells.unwrap_or_default().trim();
        unexplained.extend(reason.is_empty().then_some(name));
        table += &format!("{start} {} | {reason} |\n", value.replace('|', "\\|"));
    }
    if std::env::var_os("SEMPRE_UPDATE_DOCS").is_some_and(|value| value == "1") {
        let rest = &page[begin + rows.concat().len()..];
        fs::write(PAGE, [&page[..begin], &table, rest].concat()).unwrap();
    } else {
        assert!(
            rows.concat() == table,
            "\"{heading}\" in {PAGE} is stale: rerun with SEMPRE_UPDATE_DOCS=1"
        );
    }
    assert!(unexplained.is_empty(), "write the reasons for {unexplained:?} into {PAGE}");
}
