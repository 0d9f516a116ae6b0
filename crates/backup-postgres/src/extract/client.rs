//! Runs `psql` and `pg_dump` on one database, as sempre's superuser.

use crate::PostgresServer;
use sempre_backup_jobs::{Error, Result};
use sempre_postgres::{Installation, admin_options, clean_environment};
use serde::de::DeserializeOwned;
use std::{
    ffi::OsStr,
    os::unix::process::CommandExt,
    path::Path,
    process::{self, Stdio},
};
use tokio::{io::AsyncWriteExt, process::Command};

/// The number of lines of a program's error output that an error shows.
const ERROR_LINES: usize = 8;
/// The role's and the database's settings must not prevent writes or change values. The server must
/// notice a client that was killed. Event triggers must not fire.
const OPTIONS: &str = "-c default_transaction_read_only=off -c array_nulls=on -c transform_null_equals=off -c \
     client_connection_check_interval=1000 -c session_replication_role=replica";

#[derive(Clone)]
pub(super) struct Client {
    pub installation: Installation,
    pub server: PostgresServer,
    pub database: String,
    /// The `application_name`.
    pub application: String,
}

impl Client {
    /// A client of the database `postgres`.
    pub fn new(installation: &Installation, server: PostgresServer) -> Self {
        Self {
            installation: installation.clone(),
            server,
            database: "postgres".to_owned(),
            application: "sempre restore".to_owned(),
        }
    }

    /// A client of another database on the same server.
    pub fn of(&self, database: &str) -> Self {
        Self { database: database.to_owned(), ..self.clone() }
    }

    fn command(&self, program: &str) -> process::Command {
        let PostgresServer { instance, admin_password, primary } = &self.server;
        let mut command = process::Command::new(self.installation.program(program));
        clean_environment(&mut command);
        // After Ctrl-C, psql 14 would commit the statements that it has run so far.
        command.process_group(0);
        command.env("PGPASSWORD", admin_password).env("PGAPPNAME", &self.application);
        command.env("PGOPTIONS", format!("{} {OPTIONS}", admin_options(self.installation.major)));
        let conninfo = instance.admin_conninfo(primary.as_ref(), &self.database);
        command.args(["--no-password", "--dbname", &conninfo]);
        command
    }

    /// `psql`, which stops at the first error.
    pub fn psql(&self) -> process::Command {
        let mut command = self.command("psql");
        command.env("PGCLIENTENCODING", "UTF8");
        command.args(["--no-psqlrc", "--no-align", "--tuples-only", "--set=ON_ERROR_STOP=1"]);
        command
    }

    /// Runs statements, and returns their rows.
    pub async fn execute(&self, sql: &str) -> Result<String> {
        let mut psql = self.psql();
        psql.arg("--quiet");
        run(psql, sql).await
    }

    /// Runs statements that end with a query, and returns each of its rows as JSON.
    pub async fn rows<T: DeserializeOwned>(&self, before: &str, query: &str) -> Result<Vec<T>> {
        let text = self.execute(&format!("{before}\nSELECT to_json(q) FROM ({query}) q;")).await?;
        Ok(text.lines().map(serde_json::from_str).collect::<serde_json::Result<_>>()?)
    }

    /// The text values of a query with one column.
    pub async fn texts(&self, query: &str) -> Result<Vec<String>> {
        let text = self.execute(&format!("SELECT to_json(v::text) FROM ({query}) q (v);")).await?;
        Ok(text.lines().map(serde_json::from_str).collect::<serde_json::Result<_>>()?)
    }

    /// Whether a query, which begins after `SELECT`, has a row.
    pub async fn exists(&self, query: &str) -> Result<bool> {
        Ok(self.execute(&format!("SELECT EXISTS (SELECT {query});")).await?.trim() == "t")
    }

    /// Writes an SQL script in the database's encoding. A subscription in it would compete with the
    /// original for its replication slot.
    pub async fn dump(&self, file: &Path, options: &[impl AsRef<OsStr>]) -> Result<()> {
        let mut command = self.command("pg_dump");
        command.args(["--no-sync", "--no-subscriptions", "--file"]).arg(file).args(options);
        run(command, "").await.map(drop)
    }

    /// Runs a script, with the further arguments of `psql`. Returns the number of rows that it copied.
    pub async fn load(&self, before: &[&str], file: &Path, after: &[&str]) -> Result<u64> {
        let mut psql = self.psql();
        psql.args(before).arg("--file").arg(file).args(after);
        let tags = run(psql, "").await?;
        Ok(tags.lines().filter_map(|tag| tag.strip_prefix("COPY ")?.parse::<u64>().ok()).sum())
    }
}

async fn run(command: process::Command, input: &str) -> Result<String> {
    let program = Path::new(command.get_program()).to_owned();
    let mut command = Command::from(command);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn().map_err(Error::io("start", &program))?;
    let stdin = child.stdin.take();
    let feed = async {
        if let Some(mut stdin) = stdin {
            // The exit status explains a closed input.
            let _ = stdin.write_all(input.as_bytes()).await;
        }
    };
    let ((), output) = tokio::join!(feed, child.wait_with_output());
    let output = output.map_err(Error::io("wait for", &program))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let text = String::from_utf8_lossy(&output.stderr);
    // The position in a temporary file is of no use.
    let lines = text.lines().map(|line| line.find("ERROR:  ").map_or(line, |at| &line[at..]));
    let text = lines.take(ERROR_LINES).collect::<Vec<_>>().join("\n");
    let name = program.file_name().unwrap_or_default().to_string_lossy();
    Err(Error::Refused(format!("{name} failed ({}): {text}", output.status)))
}
