//! A server instance: its directories, start command and log.

use crate::{ADMIN, Error, Flavour, Installation, Result, Shared, quoted};
use sempre_fs_util::{create_private_dir, log_tail};
use sempre_model::{MemberId, NodeId};
use std::{
    path::{Path, PathBuf},
    process::{Output, Stdio},
};
use tokio::process;

/// The number of output lines that an error quotes.
pub(crate) const LINES: usize = 3;
/// The maximum length of the log tail that is read.
const TAIL_BYTES: u64 = 64 << 10;
/// The log message of a server that cannot truncate its binary log, and the number of final error
/// lines that are searched for it.
const CANNOT_TRUNCATE: &str = "Cannot truncate the binary log";
const LINES_OF_RECOVERY: usize = 4;
/// A start that fails with one of these in its log failed because of its data or its group.
const OTHER_CAUSES: [&str; 3] = [CANNOT_TRUNCATE, "WSREP", "Plugin group_replication reported"];
/// Part of the first log line of each start.
pub(crate) const STARTS: &str = " as process ";
/// Parts of the lines that say why a server has crashed. They have no level, and a backtrace follows.
const CRASHES: [&str; 4] =
    [" got signal ", "Assertion failure", "Failing assertion", "Assertion `"];
/// Errors that are only consequences of an earlier error.
const CONSEQUENCES: [&str; 6] = [
    "Plugin initialization aborted",
    "Plugin 'Aria' ",
    "Unknown storage engine 'Aria'",
    "Plugin 'InnoDB' ",
    "Unknown/unsupported storage engine",
    "] Aborting",
];

/// The paths of a server.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub struct Layout {
    /// The data directory.
    pub data_dir: PathBuf,
    /// The directory of the generated option file.
    pub config_dir: PathBuf,
    /// The directory of the socket.
    pub run_dir: PathBuf,
    /// The directory for salvaged transactions.
    pub salvage_dir: PathBuf,
    /// The server log.
    pub log_file: PathBuf,
    /// The directory of the member's certificate and the CA certificate.
    pub tls_dir: PathBuf,
}

/// One MariaDB or MySQL server.
#[derive(Clone, Debug)]
pub struct Instance {
    /// Its binaries.
    pub installation: Installation,
    /// Its paths.
    pub layout: Layout,
    /// Its TCP port.
    pub port: u16,
    /// Its listen addresses.
    pub listen_addresses: Vec<String>,
    /// The member that it belongs to.
    pub me: MemberId,
    /// Makes the server id of each standby unique.
    pub node: NodeId,
    /// The state that its clones share.
    pub shared: Shared,
}

/// A program with its arguments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Command {
    /// The absolute path of the program.
    pub program: PathBuf,
    /// Its arguments.
    pub args: Vec<String>,
}

impl Instance {
    /// Creates missing directories.
    pub fn prepare_dirs(&self) -> Result<()> {
        let Layout { config_dir, run_dir, salvage_dir, .. } = &self.layout;
        for dir in [config_dir, run_dir, salvage_dir, &self.tmp_dir()] {
            make_dir(dir)?;
        }
        Ok(())
    }

    /// The server's private socket.
    pub fn socket(&self) -> PathBuf {
        self.layout.run_dir.join(format!("{}.sock", self.flavour().file_name()))
    }

    /// Whether the server is MariaDB or MySQL.
    pub fn flavour(&self) -> Flavour {
        self.installation.flavour
    }

    /// The directory for temporary tables. A starting server empties it, so servers must not share
    /// it.
    pub(crate) fn tmp_dir(&self) -> PathBuf {
        self.layout.config_dir.join("tmp")
    }

    /// The `--tmpdir` option for temporary processes. [`Instance::kill_orphans`] recognizes them by
    /// it; the managed server reads the directory from its option file instead.
    pub(crate) fn tmp_dir_option(&self) -> String {
        format!("--tmpdir={}", self.tmp_dir().display())
    }

    /// The generated option file.
    pub fn config_file(&self) -> PathBuf {
        self.layout.config_dir.join("sempre.cnf")
    }

    /// The command that starts the server with the current option file.
    pub fn start_command(&self) -> Result<Command> {
        Ok(Command {
            program: self.installation.program(self.flavour().server())?,
            args: [format!("--defaults-file={}", self.config_file().display())]
                .into_iter()
                .chain(self.account_script_option())
                .collect(),
        })
    }

    /// A command that runs the server without an option file.
    pub(crate) fn bare_server_command(&self) -> Result<process::Command> {
        let flavour = self.flavour();
        let mut command = self.installation.command(flavour.server())?;
        command
            .arg("--no-defaults")
            .arg(format!("--datadir={}", self.layout.data_dir.display()))
            .arg(self.tmp_dir_option());
        if flavour == Flavour::Mysql {
            command.args(["--secure-file-priv=NULL", "--performance-schema=OFF", "--skip-log-bin"]);
        }
        Ok(command)
    }

    /// The statements that create or replace the agent's account.
    pub(crate) fn admin_statements(&self, password: &str) -> Vec<String> {
        let (who, password) = (format!("{}@localhost", quoted(ADMIN)), quoted(password));
        let drop = format!("DROP USER IF EXISTS {who}");
        let create = format!("CREATE USER {who} IDENTIFIED BY {password} PASSWORD EXPIRE NEVER");
        vec![drop, create, format!("GRANT ALL PRIVILEGES ON *.* TO {who} WITH GRANT OPTION")]
    }

    /// Whether the start failed because [`Recovery::RollBack`](crate::Recovery) met statements that
    /// cannot be rolled back.
    pub fn could_not_roll_back(&self) -> bool {
        self.tail_log(LINES_OF_RECOVERY).iter().any(|line| line.contains(CANNOT_TRUNCATE))
    }

    /// The errors of the last start, unless parameters are not their likely cause.
    pub fn startup_error(&self) -> Option<String> {
        let text = self.tail_log(LINES).join(" / ");
        let has_other_cause = OTHER_CAUSES.iter().any(|cause| text.contains(cause));
        (text.contains("ERROR") && !has_other_cause).then_some(text)
    }

    /// The last error lines of the server log, or its last lines if there are no errors.
    pub fn tail_log(&self, lines: usize) -> Vec<String> {
        let text = log_tail(&self.layout.log_file, TAIL_BYTES).unwrap_or_default();
        error_lines(&String::from_utf8_lossy(&text), lines)
    }
}

pub(crate) fn make_dir(dir: &Path) -> Result<()> {
    create_private_dir(dir).map_err(Error::io("create", dir))
}

/// The last error lines of a server's output, or its last lines if there are no errors.
pub fn error_lines(text: &str, lines: usize) -> Vec<String> {
    // Errors from before the last start may no longer apply.
    let text = text.rsplit_once(STARTS).map_or(text, |(_, since)| since);
    let says_more = |line: &str| !CONSEQUENCES.iter().any(|known| line.contains(known));
    let is_crash = |line: &str| CRASHES.iter().any(|known| line.contains(known));
    let is_error = |line: &&str| line.contains("ERROR") && says_more(line) || is_crash(line);
    let errors: Vec<_> = text.lines().filter(is_error).collect();
    let of = if errors.is_empty() { text.lines().collect() } else { errors };
    of[of.len().saturating_sub(lines)..].iter().map(|line| line.trim().to_owned()).collect()
}

/// Runs a program to completion.
pub(crate) async fn finish(program: &'static str, mut command: process::Command) -> Result<()> {
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    succeeded(program, command.output().await.map_err(Error::io("run", program))?)
}

/// Checks the exit status of a program. The error quotes the end of its output.
pub(crate) fn succeeded(program: &'static str, output: Output) -> Result<()> {
    match output.status.success() {
        true => Ok(()),
        false => {
            let output_text = [output.stdout, output.stderr].concat();
            let why = error_lines(&String::from_utf8_lossy(&output_text), LINES).join(" / ");
            Err(Error::Program { program, why: format!("{}: {why}", output.status) })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_lines_keep_the_cause_and_omit_consequences() {
        let log = "0 [Note] Starting MariaDB 10.11.19-MariaDB as process 7\n\
                   0 [ERROR] Can't start server: Bind on TCP/IP port\n\
                   0 [Note] Starting MariaDB 10.11.19-MariaDB as process 8\n\
                   0 [ERROR] InnoDB: Data file './ibdata1' uses page size 16384\n\
                   0 [ERROR] InnoDB: Plugin initialization aborted with error Generic error\n\
                   0 [Note] InnoDB: Starting shutdown...\n\
                   0 [ERROR] Plugin 'InnoDB' init function returned error.\n\
                   0 [ERROR] Unknown/unsupported storage engine: InnoDB\n\
                   0 [ERROR] Aborting\n";
        let reason = "0 [ERROR] InnoDB: Data file './ibdata1' uses page size 16384";
        assert_eq!(error_lines(log, 5), [reason]);
        assert_eq!(error_lines("one\ntwo\n", 1), ["two"]);
        let crash = "2026-01-31T03:00:00Z UTC - mysqld got signal 11 ;";
        assert_eq!(error_lines(&format!("{crash}\n#0 frame\n#1 frame\n"), 2), [crash]);
    }
}
