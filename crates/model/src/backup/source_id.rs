//! The identity of a backup source, and its textual keys.

use std::fmt;

/// The name of the database among the sources of one repository.
pub const DATABASE: &str = "database";
const FILES_PREFIX: &str = "files:";
const IMAGES_PREFIX: &str = "images:";

/// A backup source: something that has backups, a schedule and retention of its own.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub enum SourceId {
    /// The database, as it is backed up to the repository with this name.
    Database(String),
    /// The file set with this name.
    Files(String),
    /// The disk image with this name.
    Image(String),
}

impl SourceId {
    /// The key of its progress, alarms, count and retention rules in the cluster. The keys of
    /// different kinds cannot collide, because a repository's name has no colon.
    pub fn key(&self) -> String {
        match self {
            Self::Database(repository) => repository.clone(),
            Self::Files(name) => format!("{FILES_PREFIX}{name}"),
            Self::Image(name) => format!("{IMAGES_PREFIX}{name}"),
        }
    }

    /// Its key among the sources of one repository: `database`, `files:NAME` or `images:NAME`.
    pub fn key_in_repository(&self) -> String {
        match self {
            Self::Database(_) => DATABASE.to_owned(),
            _ => self.key(),
        }
    }

    /// The inverse of [`Self::key`]. It also gives the kind of a [`Self::key_in_repository`].
    pub fn parse(key: &str) -> Self {
        match (key.strip_prefix(FILES_PREFIX), key.strip_prefix(IMAGES_PREFIX)) {
            (Some(name), _) => Self::Files(name.to_owned()),
            (_, Some(name)) => Self::Image(name.to_owned()),
            _ => Self::Database(key.to_owned()),
        }
    }

    /// The name of the file set, of the image, or of the database's repository.
    pub fn name(&self) -> &str {
        let (Self::Database(name) | Self::Files(name) | Self::Image(name)) = self;
        name
    }

    /// The noun for what [`Self::name`] names.
    pub fn noun(&self) -> &'static str {
        match self {
            Self::Database(_) => "repository",
            Self::Files(_) => "file set",
            Self::Image(_) => "image",
        }
    }

    /// The command-line option that takes [`Self::name`], without its dashes.
    pub fn option(&self) -> &'static str {
        match self {
            Self::Database(_) => "repository",
            Self::Files(_) => "files",
            Self::Image(_) => "images",
        }
    }

    /// The words after the noun of a job: `of file set NAME`, `of image NAME`, or for the database
    /// `preposition` and the repository's name.
    pub fn phrase(&self, preposition: &str) -> String {
        match self {
            Self::Database(repository) => format!("{preposition} {repository}"),
            _ => format!("of {self}"),
        }
    }

    /// Whether it is the database.
    pub fn is_database(&self) -> bool {
        matches!(self, Self::Database(_))
    }
}

/// The noun and the name, such as `file set uploads`.
impl fmt::Display for SourceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.noun(), self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_keys_are_parsed_and_written_unchanged() {
        for (key, source, in_repository) in [
            ("files", SourceId::Database("files".into()), "database"),
            ("files:a", SourceId::Files("a".into()), "files:a"),
            ("images:a", SourceId::Image("a".into()), "images:a"),
        ] {
            assert_eq!([source.key(), source.key_in_repository()], [key, in_repository]);
            assert_eq!(SourceId::parse(key), source);
        }
    }
}
