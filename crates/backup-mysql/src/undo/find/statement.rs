//! Recognizes destructive statements in the binary log. The module is pure.

use crate::undo::sql::Token;
use sempre_backup_jobs::undo::Operation;

/// What a logged statement destroys.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Effect {
    pub operation: Operation,
    pub database: String,
    pub table: Option<String>,
    /// What the operation alone does not tell.
    pub remark: Option<&'static str>,
}

const PARTITIONS: &str = "dropped or truncated only some partitions";
const AS_STATEMENT: &str = "was logged as a statement, so its rows cannot be counted, and it may have changed other tables too";

/// The effects of a statement that ran in `database`.
pub(super) fn effects(tokens: &[Token], database: &str) -> Vec<Effect> {
    let mut parser = Parser::new(tokens, database);
    parser.statement();
    parser.found
}

/// All names of a statement, in lower case, if its effect on one table can depend on another.
pub(super) fn linked_names(tokens: &[Token]) -> Vec<String> {
    let has = |words: &[&str]| tokens.iter().any(|token| token.is_any(words));
    let begins = |words: &[&str]| tokens.first().is_some_and(|it| it.is_any(words));
    let links = begins(&["RENAME", "INSERT", "REPLACE", "UPDATE", "DELETE", "WITH", "SET", "SELECT"])
            || begins(&["ALTER"]) && has(&["RENAME", "EXCHANGE", "CONVERT"])
        || has(&["REFERENCES"]) && has(&["CASCADE", "SET"])
        // A filter of a table also omits the changes of its privileges.
        || begins(&["GRANT", "REVOKE"])
        || begins(&["CREATE", "ALTER"]) && has(&["VIEW"])
            || begins(&["DROP"]) && has(&[","])
            || begins(&["CREATE"]) && has(&["TABLE"]) && has(&["LIKE", "SELECT"]);
    tokens.iter().filter(|_| links).filter_map(|token| Some(token.name()?.to_lowercase())).collect()
}

pub(super) struct Parser<'a> {
    pub rest: &'a [Token<'a>],
    database: &'a str,
    found: Vec<Effect>,
}

impl<'a> Parser<'a> {
    pub fn new(rest: &'a [Token<'a>], database: &'a str) -> Self {
        Self { rest, database, found: Vec::new() }
    }

    fn statement(&mut self) -> Option<()> {
        if self.take(&["SET", "STATEMENT"]) {
            self.skip_to(&["FOR"])?;
        }
        if self.take(&["DROP"]) || self.take(&["CREATE", "OR", "REPLACE"]) {
            self.dropped()
        } else if self.take(&["TRUNCATE"]) {
            self.take(&["TABLE"]);
            self.table(Operation::Truncate, None)
        } else if self.take(&["ALTER"]) {
            self.altered()
        } else if self.take(&["DELETE"]) {
            self.skip_to(&["FROM"])?;
            self.table(Operation::Delete, Some(AS_STATEMENT))
        } else if self.take(&["UPDATE"]) {
            while self.take_any(&["LOW_PRIORITY", "IGNORE", "("]) {}
            self.table(Operation::Update, Some(AS_STATEMENT))
        } else {
            None
        }
    }

    /// `TEMPORARY` precedes `TABLE`, so temporary tables do not match.
    fn dropped(&mut self) -> Option<()> {
        if self.take_any(&["DATABASE", "SCHEMA"]) {
            self.take(&["IF", "EXISTS"]);
            let (operation, database) = (Operation::DropDatabase, self.name()?);
            self.found.push(Effect { operation, database, table: None, remark: None });
        } else if self.take_any(&["TABLE", "TABLES"]) {
            self.take(&["IF", "EXISTS"]);
            self.table(Operation::DropTable, None)?;
            while self.take(&[","]) {
                self.table(Operation::DropTable, None)?;
            }
        }
        Some(())
    }

    fn altered(&mut self) -> Option<()> {
        while self.take_any(&["ONLINE", "IGNORE"]) {}
        self.take(&["TABLE"]).then_some(())?;
        self.take(&["IF", "EXISTS"]);
        let removes = |pair: &[Token]| {
            (pair[0].is("DROP") || pair[0].is("TRUNCATE")) && pair[1].is("PARTITION")
        };
        self.rest.windows(2).any(removes).then_some(())?;
        self.table(Operation::Truncate, Some(PARTITIONS))
    }

    fn table(&mut self, operation: Operation, remark: Option<&'static str>) -> Option<()> {
        let (database, table) = self.qualified()?;
        self.found.push(Effect { operation, database, table: Some(table), remark });
        Some(())
    }

    /// The database and the name of an object.
    pub fn qualified(&mut self) -> Option<(String, String)> {
        self.take(&["."]);
        let first = self.name()?;
        Some(match self.take(&["."]) {
            true => (first, self.name()?),
            false => (self.database.to_owned(), first),
        })
    }

    fn name(&mut self) -> Option<String> {
        self.rest.split_off_first()?.name()
    }

    pub fn take(&mut self, words: &[&str]) -> bool {
        let Some((start, rest)) = self.rest.split_at_checked(words.len()) else { return false };
        let matches = start.iter().zip(words).all(|(token, word)| token.is(word));
        if matches {
            self.rest = rest;
        }
        matches
    }

    pub fn take_any(&mut self, words: &[&str]) -> bool {
        words.iter().any(|word| self.take(&[word]))
    }

    pub fn skip_to(&mut self, words: &[&str]) -> Option<()> {
        while !self.take(words) {
            self.rest.split_off_first()?;
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::undo::sql::tokens;

    fn found(sql: &[u8]) -> String {
        let show = |effect: Effect| {
            let table = effect.table.unwrap_or_default();
            format!("{:?} {}/{table}", effect.operation, effect.database)
        };
        effects(&tokens(sql, "ANSI_QUOTES"), "d")
            .into_iter()
            .map(show)
            .collect::<Vec<_>>()
            .join(", ")
    }

    #[test]
    fn destructive_statements_name_their_objects() {
        for (sql, expected) in [
            ("DROP TABLE IF EXISTS `a``.;`,e . b /* x */", "DropTable d/a`.;, DropTable e/b"),
            ("/* why */ -- a\n# b\ntruncate \"e\".\"t\"", "Truncate e/t"),
            ("TRUNCATE TABLE `table`", "Truncate d/table"),
            ("/*!40000 DROP DATABASE IF EXISTS `e`*/", "DropDatabase e/"),
            ("create or replace schema e", "DropDatabase e/"),
            ("CREATE OR REPLACE TABLE t (a INT, b INT)", "DropTable d/t"),
            ("SET STATEMENT lock_wait_timeout = 1 FOR TRUNCATE t", "Truncate d/t"),
            ("ALTER ONLINE TABLE e.t DROP PARTITION p0, p1", "Truncate e/t"),
            ("alter table t truncate partition all", "Truncate d/t"),
            ("DELETE QUICK FROM t WHERE a = 1", "Delete d/t"),
            ("UPDATE IGNORE e.t SET a = 1", "Update e/t"),
        ] {
            assert_eq!(found(sql.as_bytes()), expected, "{sql}");
        }
    }

    #[test]
    fn statement_links_a_table_only_if_another_one_can_depend_on_it() {
        for (sql, links) in [
            ("RENAME TABLE u TO old, d.`T` TO u", true),
            ("ALTER TABLE p EXCHANGE PARTITION a WITH TABLE t", true),
            ("DROP TABLE u, t", true),
            ("INSERT INTO u SELECT * FROM t", true),
            ("CREATE TABLE u LIKE t", true),
            ("ALTER TABLE t ADD a INT, ADD b INT", false),
            ("DROP TABLE t", false),
            ("CREATE VIEW v AS SELECT * FROM t", true),
            ("REVOKE SELECT ON d.t FROM u", true),
            ("ALTER TABLE u ADD FOREIGN KEY (a) REFERENCES t (a) ON DELETE CASCADE", true),
        ] {
            assert_eq!(
                linked_names(&tokens(sql.as_bytes(), "")).contains(&"t".into()),
                links,
                "{sql}"
            );
        }
    }

    #[test]
    fn other_statements_have_no_effect() {
        for sql in [
            "DROP /*!40005 TEMPORARY */ TABLE IF EXISTS t",
            "CREATE OR REPLACE TEMPORARY TABLE t (a INT)",
            "CREATE OR REPLACE VIEW v AS SELECT 1",
            "/* DROP TABLE t */ DROP VIEW v",
            "ALTER TABLE t COMMENT 'DROP PARTITION p'",
            "CREATE PROCEDURE p() DROP TABLE t",
            "DROP TABLE",
            "",
        ] {
            assert_eq!(found(sql.as_bytes()), "", "{sql}");
        }
    }
}
