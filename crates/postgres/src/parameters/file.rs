//! Reads files in the format of `postgresql.conf`, with their includes.

use crate::{Error, Result};
use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::Read,
    path::{Path, PathBuf},
};

/// The largest configuration file that is read. PostgreSQL's sample file has about 30 kB.
const FILE_BYTES_MAX: u64 = 4 << 20;
/// PostgreSQL's limit for nested includes.
pub(crate) const DEPTH_MAX: usize = 10;

/// The contents of a configuration file and of the files that it includes.
#[derive(Debug, Default)]
pub(crate) struct ConfigFile {
    /// The last value of each parameter, by its name in lower case.
    pub values: BTreeMap<String, String>,
    pub includes: Vec<Include>,
}

/// An include directive.
#[derive(Debug)]
pub(crate) struct Include {
    /// The file that contains the directive.
    pub file: PathBuf,
    /// The index of its line.
    pub line: usize,
    /// The file or directory that it names.
    pub target: PathBuf,
}

impl ConfigFile {
    /// Reads the files that exist. Later values replace earlier ones.
    pub fn read<'a>(files: impl IntoIterator<Item = &'a Path>) -> Result<Self> {
        let mut config = Self::default();
        for file in files.into_iter().filter(|file| file.exists()) {
            config.add(file, 0)?;
        }
        Ok(config)
    }

    fn add(&mut self, file: &Path, depth: usize) -> Result<()> {
        let malformed = |why: String| Error::format(file.display(), why);
        if depth > DEPTH_MAX {
            return Err(malformed(format!("includes are nested more than {DEPTH_MAX} deep")));
        }
        for (index, line) in read_text(file)?.lines().enumerate() {
            let syntax = |_| malformed(format!("syntax error in line {}", index + 1));
            let Some((name, value)) = parse_line(line).map_err(syntax)? else { continue };
            let Some(included) = included_files(file, &name, &value)? else {
                self.values.insert(name, value);
                continue;
            };
            let target = file.with_file_name("").join(value);
            self.includes.push(Include { file: file.to_owned(), line: index, target });
            for file in included {
                self.add(&file, depth + 1)?;
            }
        }
        Ok(())
    }
}

/// The text of a configuration file. Comments may be in any encoding.
pub(crate) fn read_text(file: &Path) -> Result<String> {
    let mut bytes = Vec::new();
    File::open(file)
        .and_then(|open| open.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(Error::io("read", file))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        let why = format!("it is larger than the limit of {} MB", FILE_BYTES_MAX >> 20);
        return Err(Error::format(file.display(), why));
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// The files that a directive in `file` includes, or `None` if it is not an include directive.
pub(crate) fn included_files(
    file: &Path,
    directive: &str,
    target: &str,
) -> Result<Option<Vec<PathBuf>>> {
    let target = file.with_file_name("").join(target);
    Ok(Some(match directive {
        "include_if_exists" if !target.exists() => Vec::new(),
        "include" | "include_if_exists" => vec![target],
        "include_dir" => {
            let entries = fs::read_dir(&target).map_err(Error::io("read", &target))?;
            let is_included = |name: &str| name.ends_with(".conf") && !name.starts_with('.');
            let mut files: Vec<_> = entries
                .flatten()
                .filter(|entry| is_included(&entry.file_name().to_string_lossy()))
                .map(|entry| entry.path())
                .filter(|path| !path.is_dir())
                .collect();
            files.sort();
            files
        }
        _ => return Ok(None),
    }))
}

/// A line is not `name = value`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SyntaxError;

/// The name in lower case and the value, or `None` for an empty line or a comment.
pub(crate) fn parse_line(line: &str) -> std::result::Result<Option<(String, String)>, SyntaxError> {
    let is_end = |rest: &str| rest.trim_start().chars().next().is_none_or(|c| c == '#');
    if is_end(line) {
        return Ok(None);
    }
    let (name, rest) = split_word(line.trim_start());
    let rest = rest.trim_start();
    let rest = rest.strip_prefix('=').unwrap_or(rest).trim_start();
    let (value, rest) = match split_word(rest) {
        ("", _) => split_literal(rest).ok_or(SyntaxError)?,
        (word, rest) => (word.to_owned(), rest),
    };
    if name.is_empty() || !is_end(rest) {
        return Err(SyntaxError);
    }
    Ok(Some((name.to_ascii_lowercase(), value)))
}

fn split_word(text: &str) -> (&str, &str) {
    let end = text.find(|c: char| c.is_ascii_whitespace() || "=#'".contains(c));
    text.split_at(end.unwrap_or(text.len()))
}

/// The value of the quoted string at the start of `text`, and the text after it.
pub(crate) fn split_literal(text: &str) -> Option<(String, &str)> {
    let mut rest = text.strip_prefix('\'')?.as_bytes();
    let mut value = Vec::new();
    loop {
        let (byte, length) = match rest {
            [] | [b'\\'] => return None,
            [b'\'', b'\'', ..] => (b'\'', 2),
            [b'\'', after @ ..] => {
                let value = String::from_utf8_lossy(&value).into_owned();
                return Some((value, &text[text.len() - after.len()..]));
            }
            [b'\\', b'0'..=b'7', ..] => {
                let digits = rest[1..].iter().take(3).take_while(|b| (b'0'..=b'7').contains(b));
                digits.fold((0u8, 1), |(byte, length), b| (byte << 3 | (b - b'0'), length + 1))
            }
            [b'\\', b'b', ..] => (0x08, 2),
            [b'\\', b'f', ..] => (0x0c, 2),
            [b'\\', b'n', ..] => (b'\n', 2),
            [b'\\', b'r', ..] => (b'\r', 2),
            [b'\\', b't', ..] => (b'\t', 2),
            [b'\\', byte, ..] => (*byte, 2),
            [byte, ..] => (*byte, 1),
        };
        value.push(byte);
        rest = &rest[length..];
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::settings::quote;
    use proptest::prelude::*;

    #[test]
    fn lines_are_parsed_as_the_server_parses_them() {
        for (line, value) in [
            ("a = 1", "1"),
            ("\t A=64MB# comment", "64MB"),
            ("a 'x # y'  # comment\r", "x # y"),
            ("a'x'", "x"),
            ("a = ''", ""),
            (r"a = 'it''s \'\\\t\101'", "it's '\\\tA"),
        ] {
            assert_eq!(parse_line(line), Ok(Some(("a".into(), value.into()))), "{line}");
        }
        assert_eq!(parse_line("  # a = 1"), Ok(None));
        for line in ["a", "a =", "= 1", "a = 'x", "a = 64 MB", "a = 'x' y"] {
            assert_eq!(parse_line(line), Err(SyntaxError), "{line}");
        }
    }

    #[test]
    fn includes_are_read_in_the_order_of_the_server() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("d")).unwrap();
        for (name, text) in [
            ("main", "a = 0\nINCLUDE_DIR 'd'\ninclude_if_exists 'none'\nb = 0\n"),
            ("d/2.conf", "A = 2\ninclude '../more'\n"),
            ("d/1.conf", "a = 1\nb = 1\n"),
            ("d/3.conf.old", "a = 3\n"),
            ("more", "c = 4\n"),
            ("loop", "include 'loop'\n"),
        ] {
            fs::write(dir.path().join(name), text).unwrap();
        }
        let read = |name: &str| ConfigFile::read([dir.path().join(name).as_path()]);
        let values: Vec<_> = read("main").unwrap().values.into_values().collect();
        assert_eq!(values, ["2", "0", "4"]);
        assert!(read("loop").unwrap_err().to_string().contains("nested"));
    }

    proptest! {
        #[test]
        fn quoted_values_are_read_back(value in "[^\n]*") {
            let line = format!("a = {}", quote(&value));
            prop_assert_eq!(parse_line(&line), Ok(Some(("a".into(), value))));
        }
    }
}
