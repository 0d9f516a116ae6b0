//! Parses the command line that a server recorded in `postmaster.opts`.

use std::{collections::BTreeMap, path::PathBuf};

/// The options of `postgres` that take an argument.
const WITH_ARGUMENT: &str = "BCcDdfhkNprStW-";

/// A server's command line.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Options {
    /// The directory of `-D`.
    pub directory: Option<PathBuf>,
    /// The parameters that the options set, by their names in lower case.
    pub values: BTreeMap<String, String>,
    /// The options for debugging and for upgrades, which are not imported.
    pub others: Vec<String>,
}

impl Options {
    /// The server writes its program, then each argument in double quotes without escapes.
    pub fn parse(text: &str) -> Self {
        let mut options = Self::default();
        let arguments = text.trim_end().strip_suffix('"').and_then(|text| text.split_once(" \""));
        let Some((_, arguments)) = arguments else { return options };
        let mut arguments = arguments.split("\" \"");
        while let Some(argument) = arguments.next() {
            let mut letters = argument.strip_prefix('-').unwrap_or_default().chars();
            while let Some(letter) = letters.next() {
                if !WITH_ARGUMENT.contains(letter) {
                    options.add(letter, "");
                    continue;
                }
                match letters.as_str() {
                    "" => options.add(letter, arguments.next().unwrap_or_default()),
                    attached => options.add(letter, attached),
                }
                break;
            }
        }
        options
    }

    fn add(&mut self, letter: char, argument: &str) {
        let (name, value) = match letter {
            'D' => {
                self.directory = Some(argument.into());
                return;
            }
            'c' | '-' => argument.split_once('=').unwrap_or((argument, "")),
            'B' => ("shared_buffers", argument),
            'e' => ("datestyle", "euro"),
            'F' => ("fsync", "off"),
            'h' => ("listen_addresses", argument),
            'i' => ("listen_addresses", "*"),
            'k' => ("unix_socket_directories", argument),
            'l' => ("ssl", "on"),
            'N' => ("max_connections", argument),
            'p' => ("port", argument),
            'S' => ("work_mem", argument),
            _ => return self.others.push(format!("-{letter}{argument}")),
        };
        self.values.insert(name.to_ascii_lowercase().replace('-', "_"), value.to_owned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_parsed_as_getopt_parses_them() {
        let text = r#"/bin/postgres "-D" "/a b" "-lN50" "-c" "A=x=y" "--work-mem=8MB" "-d" "2""#;
        let options = Options::parse(&format!("{text}\n"));
        assert_eq!(options.directory, Some("/a b".into()));
        let values: Vec<_> = options.values.iter().map(|(n, v)| format!("{n}={v}")).collect();
        assert_eq!(values, ["a=x=y", "max_connections=50", "ssl=on", "work_mem=8MB"]);
        assert_eq!(options.others, ["-d2"]);
        assert_eq!(Options::parse("/bin/postgres\n"), Options::default());
    }
}
