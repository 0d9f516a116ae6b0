//! The two server flavours, MariaDB and MySQL. This module holds the differences in terminology.
//! Differences in behaviour are handled where they occur.

/// MariaDB or MySQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flavour {
    /// MariaDB.
    Mariadb,
    /// MySQL.
    Mysql,
}

/// MariaDB's master and slave are MySQL's source and replica. The names of settings, columns and
/// states, and most statements, are otherwise equal.
const WORDS: [(&str, &str); 6] = [
    ("MASTER", "SOURCE"),
    ("Master", "Source"),
    ("master", "source"),
    ("SLAVE", "REPLICA"),
    ("Slave", "Replica"),
    ("slave", "replica"),
];

impl Flavour {
    /// The flavour of a server's version string.
    pub(crate) fn of_version(version: &[u8]) -> Self {
        match String::from_utf8_lossy(version).contains("MariaDB") {
            true => Flavour::Mariadb,
            false => Flavour::Mysql,
        }
    }

    /// The product name.
    pub fn name(self) -> &'static str {
        match self {
            Flavour::Mariadb => "MariaDB",
            Flavour::Mysql => "MySQL",
        }
    }

    /// The base name of the server's files.
    pub fn file_name(self) -> &'static str {
        match self {
            Flavour::Mariadb => "mariadb",
            Flavour::Mysql => "mysql",
        }
    }

    /// The server binary.
    pub fn server(self) -> &'static str {
        match self {
            Flavour::Mariadb => "mariadbd",
            Flavour::Mysql => "mysqld",
        }
    }

    /// The binary that reads binary logs.
    pub(crate) fn log_reader(self) -> &'static str {
        match self {
            Flavour::Mariadb => "mariadb-binlog",
            Flavour::Mysql => "mysqlbinlog",
        }
    }

    /// Translates MariaDB's terminology for this server. Do not use it on text with names or
    /// passwords, which may contain the same words.
    pub fn translate(self, text: &'static str) -> String {
        match self {
            Flavour::Mariadb => text.to_owned(),
            Flavour::Mysql => WORDS
                .iter()
                .fold(text.to_owned(), |text, (theirs, ours)| text.replace(theirs, ours)),
        }
    }
}
