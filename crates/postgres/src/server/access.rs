//! The `pg_hba.conf` rules that a server applies to a login, and a version of the roles,
//! settings and privileges that apply to a new session.

use crate::{Error, Result, Session};
use sempre_fs_util::locked;
use serde::Deserialize;
use std::sync::Arc;

/// The view does not show whether a keyword was quoted, so each rule comes with its line.
const RULES: &str = "SELECT coalesce(json_agg(json_build_object('kind', type, 'databases', database, \
    'users', user_name, 'address', address, 'netmask', netmask, 'method', auth_method, \
    'options', options, 'line', split_part(pg_read_file(coalesce(to_jsonb(r) ->> 'file_name', \
    current_setting('hba_file'))), chr(10), line_number))) FILTER (WHERE error IS NULL), '[]'), \
    count(error) > 0 FROM pg_hba_file_rules r";

/// Every change of a catalog row gives it another `xmin`. Superusers count as members of a role only
/// if they were granted it, as in `pg_hba.conf`. `$2` and `$3` list regular expressions.
const FACTS: &str = "WITH RECURSIVE roles AS (SELECT oid FROM pg_authid WHERE rolname = $1::name \
        UNION SELECT roleid FROM pg_auth_members JOIN roles ON member = roles.oid) \
    SELECT json_build_object('loaded', pg_conf_load_time(), \
    'catalogs', (SELECT count(*) || '/' || sum(xmin::text::int8) FROM (SELECT xmin FROM pg_authid \
        UNION ALL SELECT xmin FROM pg_auth_members UNION ALL SELECT xmin FROM pg_db_role_setting \
        UNION ALL SELECT xmin FROM pg_database) versions), \
    'roles', ARRAY(SELECT pg_get_userbyid(oid) FROM roles), \
    'user_patterns', ARRAY(SELECT p FROM json_array_elements_text($2) p WHERE $1::name ~ p), \
    'database_patterns', ARRAY(SELECT p FROM json_array_elements_text($3) p WHERE $4::name ~ p), \
    'locked', ARRAY(SELECT datname FROM pg_locks JOIN pg_database ON oid = objid WHERE $5 \
        AND classid = 'pg_database'::regclass AND mode IN ('ShareLock', 'AccessExclusiveLock')))";

/// The longest identifier, bytes. The server truncates longer names before it matches them.
const NAME_MAX: usize = 63;

/// The names that a client logs in with.
#[derive(Clone, Copy, Debug, Default)]
pub struct Login<'a> {
    /// The role.
    pub user: &'a str,
    /// The database.
    pub database: &'a str,
    /// Whether it is a physical replication connection.
    pub replication: bool,
}

/// A row of `pg_hba_file_rules`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct HbaRule {
    /// `local`, `host`, `hostssl` and so on.
    pub kind: String,
    /// The database field.
    pub databases: Vec<String>,
    /// The user field.
    pub users: Vec<String>,
    /// An IP address, a host name or a keyword.
    pub address: Option<String>,
    /// The mask of an IP address.
    pub netmask: Option<String>,
    /// The authentication method.
    pub method: String,
    /// Its options, which may contain secrets.
    pub options: Option<Vec<String>>,
    line: String,
}

/// The answer of [`Session::access`].
#[derive(Clone, Debug)]
pub struct Access {
    /// In the order of the file.
    pub rules: Vec<HbaRule>,
    /// It changes with any role, membership, database, default setting or reload.
    pub version: String,
    /// The databases that a command such as DROP DATABASE needs without connections.
    pub locked_databases: Vec<String>,
}

/// The rules that a server read at its last reload.
#[derive(Clone, Default)]
pub(crate) struct LoadedRules {
    /// `pg_conf_load_time()` when they were read.
    loaded: Option<String>,
    rules: Arc<[HbaRule]>,
}

#[derive(Default, Deserialize)]
struct Facts {
    loaded: String,
    catalogs: String,
    roles: Vec<String>,
    user_patterns: Vec<String>,
    database_patterns: Vec<String>,
    locked: Vec<String>,
}

impl HbaRule {
    /// Whether the rule applies to every user and every database.
    pub fn is_for_all(&self) -> bool {
        let has_all = |field: &[String]| field.iter().any(|t| t == "all" && !self.is_quoted(t));
        has_all(&self.databases) && has_all(&self.users)
    }

    fn is_quoted(&self, token: &str) -> bool {
        self.line.contains(&format!("\"{token}\""))
    }

    fn matches(&self, login: Login<'_>, facts: &Facts) -> bool {
        let is_member = |role: &str| facts.roles.iter().any(|known| known == role);
        let is_named = |token: &str, name: &str, patterns: &[String]| {
            token == name || patterns.iter().any(|p| token.strip_prefix('/') == Some(p))
        };
        let database = |token: &String| match token.as_str() {
            "replication" if !self.is_quoted(token) => login.replication,
            _ if login.replication => false,
            "all" if !self.is_quoted(token) => true,
            "sameuser" if !self.is_quoted(token) => login.database == login.user,
            "samerole" | "samegroup" if !self.is_quoted(token) => is_member(login.database),
            _ => is_named(token, login.database, &facts.database_patterns),
        };
        let user = |token: &String| match token.strip_prefix('+') {
            Some(role) if !self.is_quoted(token) => is_member(role),
            None if token == "all" && !self.is_quoted(token) => true,
            _ => is_named(token, login.user, &facts.user_patterns),
        };
        self.databases.iter().any(database) && self.users.iter().any(user)
    }
}

impl Session {
    /// The rules that match the names of `login`. Without a login: all rules, and the locked
    /// databases.
    pub async fn access(&self, login: Option<Login<'_>>) -> Result<Access> {
        let login = login.map(|Login { user, database, replication }| Login {
            user: truncated(user),
            database: truncated(database),
            replication,
        });
        let mut known = locked(&self.rules).clone();
        let mut facts = self.login_facts(login, &known.rules).await?;
        if known.loaded.as_ref() != Some(&facts.loaded) {
            let row = self.row("report its access rules", RULES, &[]).await?;
            // A server does not load a file with errors, and keeps the rules that it has.
            if known.loaded.is_none() || !row.get::<bool>(1)? {
                known.rules = parse::<Vec<_>>(&row.get::<String>(0)?)?.into();
            }
            known.loaded = Some(facts.loaded);
            *locked(&self.rules) = known.clone();
            facts = self.login_facts(login, &known.rules).await?;
        }
        let matches = |rule: &&HbaRule| login.is_none_or(|login| rule.matches(login, &facts));
        Ok(Access {
            rules: known.rules.iter().filter(matches).cloned().collect(),
            version: format!("{} {}", facts.loaded, facts.catalogs),
            locked_databases: facts.locked,
        })
    }

    async fn login_facts(&self, login: Option<Login<'_>>, rules: &[HbaRule]) -> Result<Facts> {
        let doing = "report the roles of a user";
        // Names that begin with a slash are regular expressions since PostgreSQL 16.
        let patterns = |field: fn(&HbaRule) -> &Vec<String>| {
            let tokens = rules.iter().flat_map(field).filter(|_| self.version_num >= 160_000);
            let patterns: Vec<_> = tokens.filter_map(|token| token.strip_prefix('/')).collect();
            serde_json::Value::from(patterns).to_string()
        };
        let (users, databases) = (patterns(|rule| &rule.users), patterns(|rule| &rule.databases));
        let Login { user, database, .. } = login.unwrap_or_default();
        let row = self
            .row(doing, FACTS, &[&user, &users, &databases, &database, &login.is_none()])
            .await?;
        parse(&row.get::<String>(0)?)
    }
}

fn parse<T: serde::de::DeserializeOwned>(json: &str) -> Result<T> {
    serde_json::from_str(json).map_err(|error| Error::format("access rules", error))
}

fn truncated(name: &str) -> &str {
    &name[..name.floor_char_boundary(NAME_MAX)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keywords_match_unless_they_are_quoted() {
        let facts = Facts {
            roles: vec!["ann".into(), "staff".into()],
            user_patterns: vec!["^a".into()],
            ..Facts::default()
        };
        for (databases, users, database, replication, matches) in [
            ("all", "all", "shop", false, true),
            ("all", "all", "", true, false),
            ("replication", "ann", "", true, true),
            ("replication", "ann", "replication", false, false),
            ("\"replication\"", "ann", "replication", false, true),
            ("shop", "\"all\"", "shop", false, false),
            ("sameuser", "bob,+staff", "ann", false, true),
            ("samerole", "/^a", "staff", false, true),
            ("samerole", "ann", "shop", false, false),
            ("all", "\"+staff\",+other,/^b", "shop", false, false),
        ] {
            let field = |text: &str| text.split(',').map(|token| token.replace('"', "")).collect();
            let line = format!("host {databases} {users} all trust");
            let (databases, users) = (field(databases), field(users));
            let rule = HbaRule { databases, users, line, ..HbaRule::default() };
            let login = Login { user: "ann", database, replication };
            assert_eq!(rule.matches(login, &facts), matches, "{}: {database}", rule.line);
        }
    }
}
