//! Checks that no code branches on one of sempre's own messages.

use crate::architecture::{root, sources};
use std::path::PathBuf;

/// The sources that read no other program's messages, so that a phrase in them is sempre's own. The
/// engines' crates and the stores parse the errors of servers, which may resemble sempre's.
const CHECKED: [&str; 11] = [
    "crates/agent",
    "crates/api",
    "crates/backup-log",
    "crates/cli",
    "crates/console",
    "crates/decide",
    "crates/engine",
    "crates/model",
    "crates/net",
    "crates/route",
    "sim",
];

/// The methods that search a text for their argument.
const SEARCHES: [&str; 7] = [
    ".contains(",
    ".starts_with(",
    ".ends_with(",
    ".strip_prefix(",
    ".strip_suffix(",
    ".split_once(",
    ".trim_end_matches(",
];

/// The product code of the checked crates, without its tests.
fn product() -> Vec<(PathBuf, String)> {
    let all = CHECKED.iter().flat_map(|path| sources(&root().join(path).join("src")));
    all.filter(|(path, _)| !path.ends_with("tests.rs"))
        .map(|(path, source)| {
            let tests = source.find("#[cfg(test)]\nmod tests {").unwrap_or(source.len());
            let lines = source[..tests].lines().filter(|line| !line.trim_start().starts_with("//"));
            (path, lines.collect::<Vec<_>>().join("\n"))
        })
        .collect()
}

/// The contents of the string literal at the start of `code`.
fn literal(code: &str) -> Option<&str> {
    code.trim_start().strip_prefix('"')?.split('"').next()
}

/// Whether the text has two words in a row.
fn is_phrase(text: &str) -> bool {
    let is_gap =
        |it: &[u8]| it[0].is_ascii_lowercase() && it[1] == b' ' && it[2].is_ascii_lowercase();
    text.as_bytes().windows(3).any(is_gap)
}

/// The phrases for which `source` searches, and which the product in `all` also writes.
fn own_phrases<'a>(source: &'a str, all: &'a str) -> Vec<&'a str> {
    let searches = SEARCHES.iter().flat_map(|method| source.split(*method).skip(1));
    let phrase = |argument: &'a str| match literal(argument) {
        Some(text) => Some(text).filter(|text| is_phrase(text) && all.matches(*text).count() > 1),
        None => {
            let name = argument.split(')').next()?.rsplit("::").next()?;
            name.starts_with(char::is_uppercase).then_some(())?;
            let own = source.split_once(format!("const {name}: &str =").as_str());
            let shared = || {
                ["pub", ")"]
                    .iter()
                    .find_map(|it| all.split_once(format!("{it} const {name}: &str =").as_str()))
            };
            let definition = own.or_else(shared)?.1;
            literal(definition).filter(|text| is_phrase(text))
        }
    };
    searches.filter_map(phrase).collect()
}

#[test]
fn only_the_legacy_module_searches_for_own_messages() {
    let files = product();
    let all: String = files.iter().map(|(_, source)| source.as_str()).collect();
    let legacy = root().join("crates/model/src/legacy");
    let mut found = Vec::new();
    for (path, source) in files.iter().filter(|(path, _)| !path.starts_with(&legacy)) {
        let phrases = own_phrases(source, &all).into_iter();
        found.extend(phrases.map(|phrase| format!("{}: {phrase}", path.display())));
    }
    assert!(found.is_empty(), "give these facts a type:\n{}", found.join("\n"));
}

#[test]
fn search_for_an_own_phrase_is_found_in_a_literal_and_in_a_constant() {
    let source = r#"
        const LATE: &str = "it is late";
        fail("the disk is full");
        why.contains("is full") || why.ends_with(x::LATE) || log.contains("of another program")
    "#;
    assert_eq!(own_phrases(source, source), ["is full", "it is late"]);
}
