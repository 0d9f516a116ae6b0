//! Creates, checks and repairs sempre's own database roles.

use crate::{Facts, Result, Session, server::session::vacate::is_vacated};
use sempre_model::cluster_state::Secrets;
use sempre_wire::pg::scram::Verifier;
use serde::Deserialize;
use std::collections::BTreeMap;

/// The superuser role of the agents.
pub const ADMIN_ROLE: &str = "sempre";

/// The role for replication and cloning.
pub const REPLICATION_ROLE: &str = "sempre_replication";

/// Functions `pg_rewind` calls on its source.
const REWIND_FUNCTIONS: [&str; 4] = [
    "pg_ls_dir(text, boolean, boolean)",
    "pg_stat_file(text, boolean)",
    "pg_read_binary_file(text)",
    "pg_read_binary_file(text, bigint, bigint, boolean)",
];

/// The database sempre's roles connect to.
pub(crate) const DATABASE: &str = "postgres";

/// The database for a login while [`DATABASE`] is missing or closed.
pub(crate) const FALLBACK_DATABASE: &str = "template1";

const UNLIMITED_LOGIN: &str = "LOGIN CONNECTION LIMIT -1 VALID UNTIL 'infinity'";

/// The SCRAM verifier of a password. It needs no escaping.
pub fn verifier(password: &str) -> String {
    postgres_protocol::password::scram_sha_256(password.as_bytes())
}

/// The statements, each on one line, that create or correct both roles. The passwords appear only
/// as SCRAM verifiers, so that neither logs nor statistics show them.
pub(crate) fn statements(secrets: &Secrets, exists: bool) -> Vec<String> {
    let verb = if exists { "ALTER" } else { "CREATE" };
    let mut statements = vec![
        format!(
            "{verb} ROLE {ADMIN_ROLE} SUPERUSER {UNLIMITED_LOGIN} PASSWORD '{}'",
            verifier(&secrets.admin)
        ),
        format!(
            "{verb} ROLE {REPLICATION_ROLE} REPLICATION {UNLIMITED_LOGIN} PASSWORD '{}'",
            verifier(&secrets.replication)
        ),
        format!("GRANT CONNECT ON DATABASE {DATABASE} TO {REPLICATION_ROLE}"),
    ];
    statements.extend(
        REWIND_FUNCTIONS
            .iter()
            .map(|f| format!("GRANT EXECUTE ON FUNCTION pg_catalog.{f} TO {REPLICATION_ROLE}")),
    );
    statements
}

/// One of sempre's roles, as the catalog has it.
#[derive(Clone, Deserialize)]
pub struct RoleFacts {
    name: String,
    superuser: bool,
    login: bool,
    replication: bool,
    limited: bool,
    expires: bool,
    verifier: Option<String>,
    /// None: the database does not exist.
    connect: Option<bool>,
}

impl Facts {
    /// Whether the client that dropped database `postgres` may be about to create it again.
    pub fn awaits_database(&self) -> bool {
        self.database_allows_connections != Some(true) && is_vacated()
    }
}

/// Finds changes to sempre's roles.
#[derive(Default)]
pub struct RoleCheck {
    /// The last verifier of each role, and the password that it matched. A comparison costs 4096
    /// hashes.
    verified: BTreeMap<&'static str, (String, String)>,
}

impl RoleCheck {
    /// Describes each change, such as `role sempre had NOLOGIN`.
    pub fn changes(&mut self, roles: &[RoleFacts], secrets: &Secrets) -> Vec<String> {
        let mut changes = Vec::new();
        for (name, password) in
            [(ADMIN_ROLE, &secrets.admin), (REPLICATION_ROLE, &secrets.replication)]
        {
            let Some(role) = roles.iter().find(|role| role.name == name) else {
                changes.push(format!("role {name} was dropped or renamed"));
                continue;
            };
            let faults = [
                (!self.has_password(name, role, password), "another password"),
                (!role.login, "NOLOGIN"),
                (name == ADMIN_ROLE && !role.superuser, "NOSUPERUSER"),
                (name == REPLICATION_ROLE && !role.replication, "NOREPLICATION"),
                (role.limited, "a CONNECTION LIMIT"),
                (role.expires, "a VALID UNTIL date"),
                (role.connect == Some(false), "no CONNECT privilege on database postgres"),
            ];
            let faults = faults.into_iter().filter(|(is_so, _)| *is_so);
            changes.extend(faults.map(|(_, fault)| format!("role {name} had {fault}")));
        }
        changes
    }

    fn has_password(&mut self, name: &'static str, role: &RoleFacts, password: &str) -> bool {
        let Some(stored) = &role.verifier else { return false };
        let matches = |verifier: Verifier| verifier.check(password.as_bytes()).is_some();
        let pair = (stored.clone(), password.to_owned());
        let is_right = self.verified.get(name) == Some(&pair) || stored.parse().is_ok_and(matches);
        if is_right {
            self.verified.insert(name, pair);
        }
        is_right
    }
}

impl Session {
    /// Creates or corrects sempre's roles on a primary, in one transaction.
    pub async fn repair_roles(&self, present: &[RoleFacts], secrets: &Secrets) -> Result<()> {
        // An open transaction that has altered a role must not hold up the audit.
        let mut all = vec!["SET LOCAL lock_timeout = '1s'".to_owned()];
        for name in [ADMIN_ROLE, REPLICATION_ROLE] {
            if !present.iter().any(|role| role.name == name) {
                all.push(format!("CREATE ROLE {name}"));
            }
        }
        all.extend(statements(secrets, true));
        self.execute(&all.join("; ")).await
    }

    /// Opens or creates database `postgres` on a primary. Returns what was wrong with it.
    pub async fn repair_database(&self, facts: &Facts) -> Result<Option<&'static str>> {
        let (sql, fault) = match facts.database_allows_connections {
            Some(true) => return Ok(None),
            Some(false) => {
                ("ALTER DATABASE postgres ALLOW_CONNECTIONS true", "did not allow connections")
            }
            None => ("CREATE DATABASE postgres TEMPLATE template0", "was dropped or renamed"),
        };
        self.execute(sql).await.map(|()| Some(fault))
    }

    /// Terminates sempre's other idle sessions in `template1`. Their owners connect again. New
    /// sessions are spared, because a comparison uses one there for up to 2 s.
    pub async fn leave_template(&self) -> Result<()> {
        if is_vacated() {
            return Ok(());
        }
        let sql = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = $1 \
             AND application_name = 'sempre' AND state = 'idle' AND pid <> pg_backend_pid() \
             AND backend_start < now() - interval '3 s'";
        self.rows("terminate sessions in template1", sql, &[&FALLBACK_DATABASE]).await.map(drop)
    }
}
