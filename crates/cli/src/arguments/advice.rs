//! Parses every command of the manual and of the product's messages.
//!
//! A command in a message or a code block must be complete. So must inline code in a sentence that
//! tells the reader to run it. Other inline code must name existing commands and options.

mod markdown;
mod messages;

use super::Arguments;
use clap::{
    Parser,
    error::{ContextKind, ErrorKind},
};
use std::{
    fs,
    path::{Path, PathBuf},
};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

/// Values for the placeholders that the parser would refuse. Any other format argument is a name.
const SAMPLES: &[(&str, &str)] = &[
    ("COMMAND", "status"),
    ("MEMBER", "m1"),
    ("NAME", "m1"),
    ("OLD", "m1"),
    ("OPTION", "--to-latest"),
    ("PRIMARY", "m1"),
    ("SHELL", "bash"),
    ("TIME", "2026-01-31T03:00:00Z"),
    ("TIMELINE", "2"),
    ("{command}", "files"),
    ("--{command}", "--files"),
    ("{id}", "1"),
    ("{issuer}", "token"),
    ("{possible}", "token"),
    ("{remedy}", "resume"),
    ("{timeline}", "2"),
    ("init{init}", "init"),
];

/// Options whose value is parsed as a time after the command line has been accepted.
const TIME_OPTIONS: [&str; 3] = ["--at", "--since", "--to-time"];

/// Text that may be a shell command line.
struct Code {
    text: String,
    must_be_complete: bool,
}

impl Code {
    /// The parser's verdict on each `sempre` command in the text.
    fn check(&self) -> Vec<Result<(), String>> {
        let describe = |why| format!("`{}`: {why}", self.text);
        let mut results = Vec::new();
        for line in alternatives(&self.text) {
            let Some(words) = shlex::split(&line) else {
                if line.starts_with("sempre ") {
                    results.push(Err(describe("a quote is not closed".to_owned())));
                }
                continue;
            };
            let commands = words.split(|word| ["&&", "||", "|", "&"].contains(&word.as_str()));
            let parsed = commands.filter_map(arguments).map(|words| self.parse(&words));
            results.extend(parsed.map(|result| result.map_err(describe)));
        }
        results
    }

    fn parse(&self, words: &[&str]) -> Result<(), String> {
        // `main` starts the helpers before it parses the command line.
        if [sempre_virtual_ip::SUBCOMMAND, sempre_image_backup::helper::SUBCOMMAND]
            .contains(&words[0])
        {
            return Ok(());
        }
        for pair in words.windows(2).filter(|pair| TIME_OPTIONS.contains(&pair[0])) {
            super::parse_time(pair[1], pair[0]).map_err(|_| format!("bad time for {}", pair[0]))?;
        }
        let Err(error) = Arguments::try_parse_from(["sempre"].iter().chain(words)) else {
            return Ok(());
        };
        let is_incomplete = match error.kind() {
            ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => return Ok(()),
            ErrorKind::MissingRequiredArgument
            | ErrorKind::MissingSubcommand
            | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => true,
            _ => error.get(ContextKind::InvalidValue).is_some_and(|v| v.to_string().is_empty()),
        };
        if is_incomplete && !self.must_be_complete {
            return Ok(());
        }
        Err(error.to_string().split("\n\n").next().unwrap().replace('\n', ""))
    }
}

/// Expands `a [b | c]` to `a`, `a b` and `a c`.
fn alternatives(line: &str) -> Vec<String> {
    let group = line.split_once(" [").and_then(|(head, rest)| Some((head, rest.split_once(']')?)));
    let Some((head, (choices, tail))) = group else { return vec![line.to_owned()] };
    let choices = choices.split('|').chain([""]);
    choices.flat_map(|choice| alternatives(&format!("{head} {choice}{tail}"))).collect()
}

/// The arguments of a command that runs `sempre`, with sample values for placeholders.
fn arguments(command: &[String]) -> Option<Vec<&str>> {
    let is_prefix = |word: &&str| ["$", "sudo"].contains(word) || word.contains('=');
    let mut words = command.iter().map(String::as_str).skip_while(is_prefix);
    words.next().filter(|program| Path::new(program).ends_with("sempre"))?;
    let words = words.take_while(|word| !word.starts_with(['<', '>']) && *word != "...");
    let words = words.map(|word| match SAMPLES.iter().find(|(name, _)| *name == word) {
        Some((_, sample)) => sample,
        None if word.starts_with('{') => "m1",
        None => word,
    });
    Some(words.collect::<Vec<_>>()).filter(|words| !words.is_empty())
}

/// The files at or below a path, except tests and build output.
fn files(path: &Path) -> Vec<PathBuf> {
    if ["tests", "tests.rs", "advice", "advice.rs", "fuzz"].iter().any(|name| path.ends_with(name))
    {
        Vec::new()
    } else if path.is_dir() {
        fs::read_dir(path).unwrap().flat_map(|entry| files(&entry.unwrap().path())).collect()
    } else {
        vec![path.to_owned()]
    }
}

/// Asserts that the parser accepts every command in the files below `path` that end in `suffix`.
/// The minimum count detects an extraction that has stopped finding them.
fn check_files(path: &str, suffix: &str, extract: fn(&str) -> Vec<Code>, minimum: usize) {
    let (mut count, mut errors) = (0, String::new());
    for file in files(&Path::new(ROOT).join(path)) {
        let name = file.strip_prefix(ROOT).unwrap().to_str().unwrap();
        if name.ends_with(suffix) {
            for result in extract(&fs::read_to_string(&file).unwrap()).iter().flat_map(Code::check)
            {
                count += 1;
                errors.extend(result.err().map(|error| format!("{name}: {error}\n")));
            }
        }
    }
    assert!(errors.is_empty(), "correct these, or add a new placeholder to SAMPLES:\n{errors}");
    assert!(count >= minimum, "{path} has only {count} commands");
}

/// The generated pages include the help text and the advice of each error code.
#[test]
fn commands_in_the_manual_parse() {
    check_files("docs", ".md", markdown::code, 500);
    check_files("README.md", "", markdown::code, 3);
}

#[test]
fn commands_in_messages_parse() {
    check_files("crates", ".rs", messages::in_rust, 250);
    check_files("packaging/monitoring", "", messages::in_backticks, 2);
}

fn errors(code: &[Code]) -> String {
    code.iter().flat_map(Code::check).filter_map(Result::err).collect()
}

#[test]
fn wrong_commands_in_messages_are_reported() {
    for (source, expected) in [
        (r#"warn("run `sempre restore --delta`")"#, "--target <DIR>"),
        (r#"html! { code { "sempre restore --delta" } " tests one." }"#, "--target <DIR>"),
        ("#[error(\"run `sempre restore \\\n  --delta`\")]", "--target <DIR>"),
        (r#""`sempre restore --timeline N` restores them""#, "invalid value 'N'"),
        (r#""`sempre restore --timeline {timeline}` restores them""#, "--target <DIR>"),
        (r#"#[cfg(test)] mod tests; fn f() { "`sempre reinit`" }"#, "<MEMBER>"),
    ] {
        let errors = errors(&messages::in_rust(source));
        assert!(errors.contains(expected), "{source}: {errors}");
    }
}

#[test]
fn wrong_commands_in_pages_are_reported() {
    for (page, expected) in [
        ("Run `sempre status` and `sempre restore\n--delta`.", "--target <DIR>"),
        ("1. Step\n\n       $ sempre restore \\\n         --delta # comment", "--target <DIR>"),
        ("```sh\ncat x | A=b sempre init && sempre join\n```", "<TOKEN>"),
        ("See `sempre drill recover`.", "unrecognized subcommand"),
        ("See `sempre restore [--delta | --fast]`.", "unexpected argument '--fast'"),
        ("    sempre restore --target DIR --to-time 2026-03-01T14:05:00", "bad time"),
    ] {
        let errors = errors(&markdown::code(page));
        assert!(errors.contains(expected), "{page}: {errors}");
    }
    assert_eq!(
        errors(&markdown::code("Run it. `sempre restore --delta` has `sempre init --set`.")),
        ""
    );
}
