//! Rewrites views, routines, triggers and events for a copy of their database. The module is pure.

use crate::undo::sql::{Kind, Token, edited, tokens};
use sempre_mysql::identifier;
use std::collections::BTreeSet;

/// A view or a stored program.
#[derive(Clone, Debug, Default)]
pub(super) struct Program {
    /// The keyword of `SHOW CREATE`, such as `VIEW`.
    pub kind: String,
    pub name: String,
    pub definition: Vec<u8>,
    pub sql_mode: String,
    pub collation: String,
    /// The time zone of an event.
    pub time_zone: Option<String>,
}

/// The names that decide what a qualifier means.
#[derive(Clone, Debug, Default)]
pub(super) struct Names {
    /// The original database.
    pub database: String,
    /// Whether the server ignores the case of database names.
    pub ignores_case: bool,
    /// The other databases of users, in lower case.
    pub other_databases: BTreeSet<String>,
    /// The names of columns that no object of the database has, in lower case.
    pub columns: BTreeSet<String>,
}

/// A name such as `database.object`.
struct Qualified {
    database: String,
    object: String,
    /// The offsets of the database and its dot.
    span: std::ops::Range<usize>,
}

impl Names {
    /// Replaces the original database in qualified names. Without `database`, it is removed.
    pub fn requalify(&self, text: &[u8], sql_mode: &str, database: Option<&str>) -> Vec<u8> {
        let prefix = database.map_or(String::new(), |name| format!("{}.", identifier(name)));
        let qualified = self.qualified(&tokens(text, sql_mode)).into_iter();
        let own = qualified.filter(|name| self.is_original(&name.database));
        edited(text, own.map(|name| (name.span, prefix.clone().into())).collect())
    }

    fn is_original(&self, name: &str) -> bool {
        name == self.database
            || self.ignores_case && name.to_lowercase() == self.database.to_lowercase()
    }

    /// A table or an alias can have the name of a database, so `name.column` is not included if the
    /// text also has that name without a following dot.
    fn qualified(&self, tokens: &[Token]) -> Vec<Qualified> {
        let is_dot = |at: usize| tokens.get(at).is_some_and(|token| token.is("."));
        let alone =
            (0..tokens.len()).filter(|at| !is_dot(at + 1)).filter_map(|at| tokens[at].name());
        let aliases: BTreeSet<_> =
            alone.map(|name| name.to_lowercase()).chain(["new", "old"].map(String::from)).collect();
        let at_start = |at: &usize| *at == 0 || !is_dot(at - 1);
        let name_at = |at: usize| {
            let (database, object) = (tokens[at].name()?, tokens.get(at + 2)?.name()?);
            let is_column = !is_dot(at + 3)
                && self.columns.contains(&object.to_lowercase())
                && aliases.contains(&database.to_lowercase());
            let span = tokens[at].span.start..tokens[at + 1].span.end;
            (!is_column).then_some(Qualified { database, object, span })
        };
        (0..tokens.len()).filter(|at| is_dot(at + 1)).filter(at_start).filter_map(name_at).collect()
    }

    /// Whether the program may build a statement from a string that names the original database.
    pub fn is_named_in_dynamic_sql(&self, program: &Program) -> bool {
        let (tokens, database) = (program.tokens(), self.database.to_lowercase());
        let names_it = |token: &Token| {
            token.kind == Kind::Text
                && String::from_utf8_lossy(&token.value)
                    .to_lowercase()
                    .replace("``", "`")
                    .contains(&database)
        };
        tokens.iter().any(|token| token.is("PREPARE") || token.is("EXECUTE"))
            && tokens.iter().any(names_it)
    }

    /// The programs that use another database, directly or through other programs. Through that
    /// database, they can reach the original.
    pub fn reaching_outside(&self, programs: &[Program]) -> BTreeSet<usize> {
        let mut found = BTreeSet::<usize>::new();
        loop {
            let is_other = |name: &Qualified| {
                !self.is_original(&name.database)
                    && self.other_databases.contains(&name.database.to_lowercase())
            };
            let callable = found.iter().map(|at| &programs[*at]);
            let callable = callable.filter(|it| it.kind != "TRIGGER" && it.kind != "EVENT");
            let known: BTreeSet<_> = callable.map(|it| it.name.to_lowercase()).collect();
            let reaches = |at: &usize| {
                let tokens = programs[*at].tokens();
                let mut names = tokens.iter().filter_map(Token::name);
                self.qualified(&tokens).iter().any(is_other)
                    || names.any(|name| known.contains(&name.to_lowercase()))
            };
            let more: BTreeSet<_> = (0..programs.len()).filter(reaches).collect();
            if more == found {
                return found;
            }
            found = more;
        }
    }

    /// Sorts views so that each follows the views that it reads.
    pub fn sort_views(&self, views: Vec<Program>) -> Vec<Program> {
        let with_sources = |view: Program| {
            let names = self.qualified(&view.tokens()).into_iter();
            let own = names.filter(|it| self.is_original(&it.database) && it.object != view.name);
            (own.map(|name| name.object).collect::<Vec<_>>(), view)
        };
        let mut pending: Vec<_> = views.into_iter().map(with_sources).collect();
        let mut sorted = Vec::new();
        while !pending.is_empty() {
            let waiting: BTreeSet<_> = pending.iter().map(|(_, view)| view.name.clone()).collect();
            let is_ready = |sources: &[String]| !sources.iter().any(|it| waiting.contains(it));
            let before = sorted.len();
            sorted.extend(pending.extract_if(.., |(sources, _)| is_ready(sources)));
            // An alias with the name of a view can look like a cycle.
            if sorted.len() == before {
                sorted.push(pending.remove(0));
            }
        }
        sorted.into_iter().map(|(_, view)| view).collect()
    }
}

impl Program {
    fn tokens(&self) -> Vec<Token<'_>> {
        tokens(&self.definition, &self.sql_mode)
    }

    /// The kind and the name, for a message.
    pub fn describe(&self) -> String {
        format!("{} {}", self.kind.to_lowercase(), identifier(&self.name))
    }

    /// The definition of an event, with its status set to disabled.
    pub fn disabled(&self) -> Option<Vec<u8>> {
        let tokens = self.tokens();
        let status = tokens.iter().position(|token| token.is("PRESERVE"))? + 1;
        let end = tokens[status..].iter().find(|token| token.is("COMMENT") || token.is("DO"))?;
        let span = tokens[status].span.start..end.span.start;
        Some(edited(&self.definition, vec![(span, b"DISABLE ".to_vec())]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names() -> Names {
        let (other_databases, columns) = (["audit".to_owned()].into(), ["id".to_owned()].into());
        Names { database: "shop".into(), ignores_case: false, other_databases, columns }
    }

    fn program(kind: &str, name: &str, definition: &str) -> Program {
        let (kind, name, definition) = (kind.into(), name.into(), definition.into());
        Program { kind, name, definition, ..Program::default() }
    }

    #[test]
    fn only_qualifiers_are_replaced() {
        let text = b"UPDATE `shop` . shop SET shop.id = shop.shop.id, a = 'shop.t', b = x.shop.c";
        let replaced = |with| String::from_utf8(names().requalify(text, "", with)).unwrap();
        assert_eq!(
            replaced(Some("n;")),
            "UPDATE `n;`. shop SET shop.id = `n;`.shop.id, a = 'shop.t', b = x.shop.c"
        );
        assert_eq!(
            replaced(None),
            "UPDATE  shop SET shop.id = shop.id, a = 'shop.t', b = x.shop.c"
        );
    }

    #[test]
    fn callers_of_programs_that_use_another_database_reach_outside() {
        let programs = [
            program("TRIGGER", "a", "CALL shop.P()"),
            program("PROCEDURE", "p", "INSERT INTO audit.log VALUES (1)"),
            program("TRIGGER", "b", "UPDATE t audit SET audit.id = 1"),
            program("TRIGGER", "c", "INSERT INTO audit.id VALUES (1)"),
        ];
        assert_eq!(names().reaching_outside(&programs), [0, 1, 3].into());
    }

    #[test]
    fn views_follow_their_sources() {
        let views = [("a", "shop.a AS SELECT 1 FROM shop.b"), ("b", "shop.b AS SELECT 1 AS a")];
        let views = views.map(|(name, definition)| program("VIEW", name, definition));
        let sorted: Vec<_> = names().sort_views(views.into()).into_iter().map(|v| v.name).collect();
        assert_eq!(sorted, ["b", "a"]);
    }

    #[test]
    fn events_are_disabled() {
        for status in ["ENABLE", "DISABLE ON SLAVE"] {
            let event = format!("EVENT `do` ON COMPLETION NOT PRESERVE {status} DO SELECT 1");
            let disabled = program("EVENT", "do", &event).disabled().unwrap();
            assert_eq!(disabled, b"EVENT `do` ON COMPLETION NOT PRESERVE DISABLE DO SELECT 1");
        }
    }
}
