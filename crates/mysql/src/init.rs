//! Makes an empty database. As a copy does, it grows beside the data directory, or within one that cannot be renamed, and
//! takes its place when it is whole and on the disk. So a part of one is never taken for a database, and all that is ever
//! removed of an interrupted start is in a folder of ours.

use crate::{
    Data, Error, Flavour, Instance, Result,
    copy::COPY,
    instance::{finish, make_dir},
    quoted,
};
use std::{io::Write, process::Stdio};

impl Instance {
    /// Makes an empty database with the agent's account. Its other administrators are the system's users `root` and the one
    /// that runs it, each by the same name and without a password.
    pub async fn init_db(&self, password: &str) -> Result<()> {
        let data_dir = &self.layout.data_dir;
        self.forget_copies()?;
        let new = self.growing(COPY)?;
        make_dir(&new.layout.data_dir)?;
        new.install().await?;
        new.make_admin(password).await?;
        if self.inspect()? != Data::Missing {
            let why = format!("somebody has put files into {} meanwhile", data_dir.display());
            return Err(Error::Unfit(why));
        }
        new.takes_the_place_of(data_dir)
    }

    async fn install(&self) -> Result<()> {
        let user = nix::unistd::User::from_uid(nix::unistd::geteuid());
        let user = user.ok().flatten().map(|user| user.name);
        if self.flavour() == Flavour::Mysql {
            return self.initialize(&[], &administrators(user)).await;
        }
        let mut command = self.installation.command("mariadb-install-db")?;
        command
            .arg("--no-defaults")
            .arg(format!("--datadir={}", self.layout.data_dir.display()))
            .arg(self.tmp_dir_option())
            // A machine whose own name is not in the DNS is fine.
            .args(["--force", "--skip-name-resolve", "--skip-test-db"])
            .arg("--auth-root-authentication-method=socket")
            .stdin(Stdio::null());
        if let Some(user) = user {
            command.arg(format!("--auth-root-socket-user={user}"));
        }
        finish("mariadb-install-db", command).await
    }

    /// An empty database of MySQL, in which these statements were run.
    pub(crate) async fn initialize(&self, options: &[String], statements: &[String]) -> Result<()> {
        let mut command = self.server_alone()?;
        command.args(["--initialize-insecure", "--init-file=/dev/stdin"]).args(options);
        command.stdin(lines(statements)?);
        finish("mysqld", command).await
    }

    /// The agent's account, in a server that does not run.
    async fn make_admin(&self, password: &str) -> Result<()> {
        let mut statements = self.admin_statements(password);
        if self.flavour() == Flavour::Mariadb {
            statements.insert(0, "FLUSH PRIVILEGES".into());
        }
        self.alone(&statements).await
    }

    /// Runs statements while nobody can connect: in a server of its own that ends after them.
    async fn alone(&self, statements: &[String]) -> Result<()> {
        let mut command = self.server_alone()?;
        if self.flavour() == Flavour::Mariadb {
            command.arg("--bootstrap").stdin(lines(statements)?);
            return finish("mariadbd", command).await;
        }
        let socket = self.layout.run_dir.join("alone.sock");
        command
            .args(["--skip-networking", "--mysqlx=OFF", "--skip-replica-start"])
            .arg(format!("--socket={}", socket.display()))
            .arg("--init-file=/dev/stdin");
        let shutdown = ["SHUTDOWN".to_owned()];
        command.stdin(lines(&[statements, &shutdown].concat())?);
        finish("mysqld", command).await
    }
}

/// Who may log in to a new database of MySQL: system users, each by the same name and without a password.
fn administrators(user: Option<String>) -> Vec<String> {
    let mut statements = vec![
        "INSTALL PLUGIN auth_socket SONAME 'auth_socket.so'".into(),
        "ALTER USER root@localhost IDENTIFIED WITH auth_socket".into(),
    ];
    if let Some(user) = user.filter(|user| user != "root") {
        let who = format!("{}@localhost", quoted(&user));
        statements.push(format!("CREATE USER {who} IDENTIFIED WITH auth_socket"));
        statements.push(format!("GRANT ALL ON *.* TO {who} WITH GRANT OPTION"));
    }
    statements
}

/// Statements for a server that reads one a line. A few of them fit into a pipe.
fn lines(statements: &[String]) -> Result<std::io::PipeReader> {
    let lines: String = statements.iter().map(|line| format!("{line};\n")).collect();
    let (output, mut input) = std::io::pipe().map_err(Error::io("make", "a pipe"))?;
    input.write_all(lines.as_bytes()).map_err(Error::io("write to", "a pipe"))?;
    Ok(output)
}
