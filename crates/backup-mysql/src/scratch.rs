//! The private server of a restore drill.

use crate::{private::PrivateServer, restore::Restore, server::query};
use async_trait::async_trait;
use sempre_backup::Progress;
use sempre_backup_jobs::{Error, Recovered, Result, ScratchServer};
use sempre_mysql::Rows;
use std::{path::PathBuf, sync::Arc, time::Instant};
use tokio::{process::Command, sync::Mutex};

/// The description of the consistency check.
const CHECK: &str = "CHECK TABLE on all tables";
/// The quoted names of all tables.
const TABLES: &str = "SELECT CONCAT('`', REPLACE(TABLE_SCHEMA, '`', '``'), '`.`', REPLACE(TABLE_NAME, '`', '``'), '`') \
    FROM information_schema.TABLES WHERE TABLE_TYPE <> 'VIEW' \
    AND TABLE_SCHEMA NOT IN ('information_schema', 'performance_schema')";
/// The number of errors after which the check ends.
const ERRORS_MAX: usize = 20;

struct Scratch {
    server: Mutex<PrivateServer>,
    socket: PathBuf,
    /// The directory of the clients' option files.
    home: PathBuf,
    login: (String, String),
}

/// Runs the restore, then starts a private server on the result.
pub(crate) async fn start(
    mut restore: Restore<'_>,
    progress: Arc<Progress>,
) -> Result<(Recovered, Box<dyn ScratchServer>)> {
    let began = Instant::now();
    let files = restore.files(progress).await?;
    let (files_took, began) = (began.elapsed(), Instant::now());
    let server = restore.recover().await?;
    // The checks read what is on disk, and the drill tests that a server starts on it.
    restore.finish(server).await?;
    let (target, options) = (restore.request.target, &restore.description.options);
    let server = PrivateServer::start(&restore.installation, target, options, restore.keys).await?;
    let home = server.work.path.join("");
    let (socket, login) = (server.socket(), server.login());
    let scratch = Scratch { socket, home, login, server: Mutex::new(server) };
    Ok((restore.plan.recovered(files, files_took, began.elapsed()), Box::new(scratch)))
}

/// The errors in a result of `CHECK TABLE`, whose columns are table, operation, type and text.
fn errors(result: &Rows) -> impl Iterator<Item = String> {
    result.rows.iter().filter_map(|row| {
        let [Some(table), _, Some(kind), Some(text)] = &row[..] else { return None };
        let is_sound = text == "OK" || text == "Table is already up to date";
        let is_error = kind.eq_ignore_ascii_case("error") || kind == "status" && !is_sound;
        is_error.then(|| format!("{table}: {text}"))
    })
}

#[async_trait]
impl ScratchServer for Scratch {
    async fn check_data(&self) -> Result<Option<String>> {
        let mut server = self.server.lock().await;
        let (mut session, mut found) = (server.connect().await?, Vec::new());
        for table in query(&mut session, TABLES).await?.rows.into_iter().flatten().flatten() {
            match query(&mut session, &format!("CHECK TABLE {table}")).await {
                Ok(result) => found.extend(errors(&result)),
                Err(error) => {
                    found.push(format!("{table}: {}", server.explain(error)));
                    break;
                }
            }
            if found.len() >= ERRORS_MAX {
                break;
            }
        }
        session.close().await;
        if found.is_empty() {
            return Ok(Some(CHECK.to_owned()));
        }
        let status = "a table is corrupt".to_owned();
        Err(Error::Check { name: CHECK.to_owned(), status, output: found.join("\n") })
    }

    fn set_environment(&self, command: &mut Command) {
        // These, and `~/.my.cnf`, would direct the check to another server than the restored one.
        for name in ["MYSQL_HOST", "MARIADB_HOST", "MYSQL_TCP_PORT", "MYSQL_PWD"] {
            command.env_remove(name);
        }
        command.env("MYSQL_TEST_LOGIN_FILE", "/nonexistent").env("MYSQL_UNIX_PORT", &self.socket);
        command.envs(["HOME", "MYSQL_HOME", "MARIADB_HOME"].map(|name| (name, &self.home)));
    }

    fn socket(&self) -> PathBuf {
        self.socket.clone()
    }

    fn administrator(&self) -> (Option<String>, Option<String>) {
        (Some(self.login.0.clone()), Some(self.login.1.clone()))
    }

    async fn stop(self: Box<Self>) -> Result<()> {
        self.server.into_inner().stop().await
    }
}
