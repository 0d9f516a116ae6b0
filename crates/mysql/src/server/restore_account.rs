//! The account with which `sempre restore --into` writes to the primary.
//!
//! The agent's account is unsuitable: it is local, it ignores MariaDB's `read_only`, and its
//! connections survive a switchover. This account is treated like any client. Each restore gives it
//! a random password that is stored nowhere, and a remote login also needs a member's certificate.

use crate::{Error, Flavour, Result, Session, quoted, server::accounts::definition};

/// The name of the account.
pub const RESTORE_ACCOUNT: &str = "sempre_restore";
/// The peer call that prepares the account for a remote login. Its body is the password.
pub const RESTORE_ACCOUNT_CALL: &str = "mysql/restore-account";

impl Session {
    /// Creates the account on this server only, and sets its password.
    pub async fn prepare_restore_account(&mut self, password: &str, is_remote: bool) -> Result<()> {
        self.expect_writable().await?;
        let (host, tls) = if is_remote { ("%", "X509") } else { ("localhost", "NONE") };
        let who = format!("{}@{}", quoted(RESTORE_ACCOUNT), quoted(host));
        let definition = definition(self.flavour, &who, password, tls);
        let mut statements = vec![
            format!("CREATE USER IF NOT EXISTS {definition}"),
            format!("ALTER USER {definition}"),
            format!("ALTER USER {who} ACCOUNT UNLOCK"),
            format!("GRANT ALL PRIVILEGES ON *.* TO {who}"),
        ];
        // A standby of MySQL has `super_read_only`, which no privilege overrides.
        if self.flavour == Flavour::Mariadb {
            statements.push(format!("REVOKE READ_ONLY ADMIN ON *.* FROM {who}"));
        }
        self.run_locally(statements).await
    }

    /// Fails if the server does not accept writes of clients.
    pub async fn expect_writable(&mut self) -> Result<()> {
        match self.query("SELECT @@global.read_only").await?.value() {
            "0" | "OFF" => Ok(()),
            _ => Err(Error::InvalidState(
                "the server does not accept writes; `sempre status` shows the primary".into(),
            )),
        }
    }
}
