//! The names of tables on the command line, and in SQL. Pure.

use postgres_protocol::escape::escape_identifier;
use serde::Deserialize;
use std::fmt;

/// A table and its schema.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(crate) struct TableName {
    pub schema: String,
    pub name: String,
}

impl TableName {
    /// The name in SQL.
    pub fn sql(&self) -> String {
        format!("{}.{}", escape_identifier(&self.schema), escape_identifier(&self.name))
    }

    /// The ways in which `--table` can name the table. The first one is never ambiguous.
    pub fn spellings(&self) -> [String; 7] {
        let Self { schema, name } = self;
        let quoted = escape_identifier(name);
        let (plain, mixed) = (format!("{schema}.{name}"), format!("{schema}.{quoted}"));
        let quoted_schema = format!("{}.{name}", escape_identifier(schema));
        [self.to_string(), self.sql(), mixed, quoted_schema, plain, name.clone(), quoted]
    }
}

/// `schema.name`. A part is quoted if it has a dot or a quote.
impl fmt::Display for TableName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let part = |name: &String| {
            if name.contains(['.', '"']) { escape_identifier(name) } else { name.clone() }
        };
        write!(f, "{}.{}", part(&self.schema), part(&self.name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_with_dots_are_shown_unambiguously() {
        let shown = |schema: &str, name: &str| {
            TableName { schema: schema.into(), name: name.into() }.to_string()
        };
        assert_eq!(shown("public", "Order Lines"), "public.Order Lines");
        assert_eq!(shown("a.b", "c"), r#""a.b".c"#);
        assert_eq!(shown("a", "b.\"c"), r#"a."b.""c""#);
    }
}
