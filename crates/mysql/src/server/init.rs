//! Initializes an empty database. Like a clone, it is built in a staging directory and replaces the
//! data directory once it is complete and synced. A partial database is thus never mistaken for a
//! complete one, and cleanup after an interruption touches only the staging directory.

use crate::{
    Data, Error, Flavour, Instance, Options, Result, quoted,
    repair::copy::COPY,
    server::instance::{finish, make_dir},
};
use std::{io::Write, process::Stdio};

/// The parameters that are fixed when the data directory is created.
const FIXED_PARAMETERS: [&str; 2] = ["innodb_page_size", "lower_case_table_names"];

impl Instance {
    /// Creates an empty database with the agent's account. The operating system users `root` and
    /// the current user get administrator accounts with socket authentication.
    /// Of the `parameters`, those that cannot be changed later are applied.
    pub async fn init_db_with(&self, password: &str, parameters: &Options) -> Result<()> {
        let option = |name: &&str| Some(format!("--{name}={}", parameters.get(*name)?));
        let options: Vec<_> = FIXED_PARAMETERS.iter().filter_map(option).collect();
        let data_dir = &self.layout.data_dir;
        self.remove_staging()?;
        let new = self.staging(COPY)?;
        make_dir(&new.layout.data_dir)?;
        new.install(&options).await?;
        new.make_admin(password, &options, &[]).await?;
        if self.inspect()? != Data::Missing {
            let why = format!("files appeared in {} during initialization", data_dir.display());
            return Err(Error::InvalidState(why));
        }
        new.move_to(data_dir)
    }

    async fn install(&self, options: &[String]) -> Result<()> {
        let user = nix::unistd::User::from_uid(nix::unistd::geteuid());
        let user = user.ok().flatten().map(|user| user.name);
        if self.flavour() == Flavour::Mysql {
            return self.initialize(options, &administrators(user)).await;
        }
        let mut command = self.installation.command("mariadb-install-db")?;
        command
            .arg("--no-defaults")
            .arg(format!("--datadir={}", self.layout.data_dir.display()))
            .arg(self.tmp_dir_option())
            // The host name need not resolve.
            .args(["--force", "--skip-name-resolve", "--skip-test-db"])
            .arg("--auth-root-authentication-method=socket")
            .args(options)
            .stdin(Stdio::null());
        if let Some(user) = user {
            command.arg(format!("--auth-root-socket-user={user}"));
        }
        finish("mariadb-install-db", command).await
    }

    /// Initializes a MySQL database and runs these statements in it.
    pub(crate) async fn initialize(&self, options: &[String], statements: &[String]) -> Result<()> {
        let mut command = self.bare_server_command()?;
        command.args(["--initialize-insecure", "--init-file=/dev/stdin"]).args(options);
        command.stdin(lines(statements)?);
        finish("mysqld", command).await
    }

    /// Creates the agent's account while the server is stopped, and runs `more` statements.
    pub(crate) async fn make_admin(
        &self,
        password: &str,
        options: &[String],
        more: &[String],
    ) -> Result<()> {
        let mut statements = [&self.admin_statements(password), more].concat();
        if self.flavour() == Flavour::Mariadb {
            statements.insert(0, "FLUSH PRIVILEGES".into());
        }
        self.alone(options, &statements).await
    }

    /// Runs statements in a temporary server that has no network access and exits afterwards.
    async fn alone(&self, options: &[String], statements: &[String]) -> Result<()> {
        let mut command = self.bare_server_command()?;
        command.args(options);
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

/// The statements that give operating system users access to a new MySQL database through socket
/// authentication.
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

/// A pipe with one statement per line. The few statements fit into the pipe buffer.
fn lines(statements: &[String]) -> Result<std::io::PipeReader> {
    let lines: String = statements.iter().map(|line| format!("{line};\n")).collect();
    let (output, mut input) = std::io::pipe().map_err(Error::io("create", "a pipe"))?;
    input.write_all(lines.as_bytes()).map_err(Error::io("write to", "a pipe"))?;
    Ok(output)
}
