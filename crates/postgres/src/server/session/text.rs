//! Parameters and results of the simple query protocol, the only protocol that a walsender accepts.

use crate::{Error, Result};
use postgres_protocol::escape::escape_literal;
use sempre_model::ids::Lsn;
use std::fmt::Display;
use tokio_postgres::SimpleQueryRow;

/// A parameter of a statement.
pub(crate) trait Parameter: Sync {
    /// The value in PostgreSQL's input syntax; none: NULL.
    fn text(&self) -> Option<String>;
}

/// A type that a result column can be read as.
pub(crate) trait Column: Sized {
    /// Parses PostgreSQL's output syntax.
    fn parse(text: &str) -> Option<Self>;

    /// The value of NULL, if the type has one.
    fn null() -> Option<Self> {
        None
    }
}

macro_rules! same_syntax_as_rust {
    ($($type:ty),*) => {$(
        impl Parameter for $type {
            fn text(&self) -> Option<String> {
                Some(self.to_string())
            }
        }

        impl Column for $type {
            fn parse(text: &str) -> Option<Self> {
                text.parse().ok()
            }
        }
    )*};
}
same_syntax_as_rust!(String, i32, i64, u32, u64, Lsn);

impl Parameter for &str {
    fn text(&self) -> Option<String> {
        Some((*self).to_owned())
    }
}

impl Parameter for bool {
    fn text(&self) -> Option<String> {
        Some(self.to_string())
    }
}

impl<T: Parameter> Parameter for Option<T> {
    fn text(&self) -> Option<String> {
        self.as_ref().and_then(T::text)
    }
}

impl Column for bool {
    fn parse(text: &str) -> Option<Self> {
        matches!(text, "t" | "f").then_some(text == "t")
    }
}

impl Column for Vec<u8> {
    fn parse(text: &str) -> Option<Self> {
        hex::decode(text.strip_prefix("\\x")?).ok()
    }
}

impl<T: Column> Column for Option<T> {
    fn parse(text: &str) -> Option<Self> {
        T::parse(text).map(Some)
    }

    fn null() -> Option<Self> {
        Some(None)
    }
}

/// Replaces `$1` to `$9` by string constants, whose type the server infers. `sql` must not contain
/// these sequences in any other meaning.
pub(super) fn bind(sql: &str, parameters: &[&dyn Parameter]) -> String {
    let mut parts = sql.split('$');
    let mut bound = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let number = part.chars().next().and_then(|c| c.to_digit(10));
        match number.and_then(|n| parameters.get((n as usize).checked_sub(1)?)) {
            Some(parameter) => {
                let constant = parameter.text().map(|text| escape_literal(&text));
                bound.extend([constant.as_deref().unwrap_or("NULL"), &part[1..]]);
            }
            None => bound.extend(["$", part]),
        }
    }
    bound
}

/// The error for a result that does not have the expected form.
pub(crate) fn unexpected(doing: &'static str, why: impl Display) -> Error {
    Error::format(format!("the server's answer to the request to {doing}"), why)
}

/// A row of a result.
pub(crate) struct Row {
    pub(super) columns: SimpleQueryRow,
    /// The request, which an error names.
    pub(super) doing: &'static str,
}

impl Row {
    /// Reads a column.
    pub(crate) fn get<T: Column>(&self, index: usize) -> Result<T> {
        let text = self.columns.try_get(index).map_err(|e| Error::query(self.doing, &e))?;
        let wrong = || unexpected(self.doing, format!("column {index} has an unexpected value"));
        text.map_or_else(T::null, T::parse).ok_or_else(wrong)
    }

    /// Reads a WAL position; NULL is 0.
    pub(crate) fn lsn(&self, index: usize) -> Result<Lsn> {
        Ok(self.get::<Option<Lsn>>(index)?.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_stay_text() {
        let bound = bind("SELECT $1, $2::int, $1, $$3$$", &[&r"a\'; $2 --", &None::<i32>]);
        assert_eq!(bound, r"SELECT  E'a\\''; $2 --', NULL::int,  E'a\\''; $2 --', $$3$$");
    }

    #[test]
    fn bytea_is_parsed_or_refused() {
        assert_eq!(<Vec<u8>>::parse(r"\x00ff1a"), Some(vec![0, 255, 26]));
        for wrong in [r"\x0", r"\xzz", "00"] {
            assert_eq!(<Vec<u8>>::parse(wrong), None, "{wrong}");
        }
    }
}
