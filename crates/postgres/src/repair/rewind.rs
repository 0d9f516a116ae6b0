//! Rewinds a diverged data directory to the primary's history with `pg_rewind`.

use crate::{
    ADMIN_ROLE, ControlData, ControlState, Error, Instance, Result, Settings, Upstream,
    admin_options, command, files,
    server::{init::refuse_root, instance::quote_conninfo, roles::DATABASE},
};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{fs::OpenOptions, process::Stdio, time::Duration};
use tokio::time::sleep;

/// A recovery or a rewind fails if it makes no progress for this long.
const STALL_LIMIT: Duration = Duration::from_secs(600);
/// The message of `pg_rewind` when it sees no divergence.
const NOTHING_TO_DO: &str = "no rewind required";
/// The interval between checks of the server during recovery.
const POLL: Duration = Duration::from_millis(50);

impl Instance {
    /// Rewinds the data directory to the point where it diverged from `source`, so that it can
    /// start as a standby. The server must be stopped. Call [`Instance::salvage`] first to save the
    /// discarded WAL.
    ///
    /// A server that was not shut down cleanly is recovered here first: `pg_rewind` would do that
    /// without syncing, and cannot do it for a standby. After an interruption of the rewind itself,
    /// [`Instance::inspect`] reports the directory as unfinished, and the member must be cloned
    /// again.
    pub async fn rewind(&self, source: &Upstream, admin_password: &str) -> Result<()> {
        refuse_root()?;
        self.refuse_running("rewind")?;
        let control = self.control_data()?;
        if !control.data_checksums && !control.wal_log_hints {
            let why = "it has neither checksums nor wal_log_hints; the member must be cloned again";
            return Err(self.cannot("rewind", why));
        }
        self.ensure_clean_shutdown(&control).await?;

        // Before PostgreSQL 16, `pg_rewind` takes the source's timeline from its last checkpoint. A
        // newly promoted source may have none yet, and would appear to be on its old timeline.
        self.remote_session(source, admin_password).await?.checkpoint().await?;

        // A superuser can also log in while clients use all ordinary connections.
        let passwords = source.pass_lines_of(ADMIN_ROLE, admin_password);
        files::write_atomically(&self.tool_pass_file(), &passwords)?;
        let name = format!("{}:rewind", self.me);
        let conninfo = source.conninfo(self, &name, &self.tool_pass_file(), Some(DATABASE), "");
        // Of two values for a key, libpq uses the last.
        let options = quote_conninfo(&admin_options(self.installation.major));
        let conninfo = format!("{conninfo} user={ADMIN_ROLE} options={options}");
        let mut tool = command::command(&self.installation.program("pg_rewind"));
        tool.arg(format!("--target-pgdata={}", self.layout.data_dir.display()));
        tool.arg(format!("--source-server={conninfo}")).arg("--no-ensure-shutdown");
        files::write_atomically(&self.rewind_marker(), "a rewind began here and did not end\n")?;
        let ended = command::run(tool, "", STALL_LIMIT).await.and_then(|done| {
            // Callers rewind only diverged data, so that message is an error.
            match String::from_utf8_lossy(&done.stderr).contains(NOTHING_TO_DO) {
                true => Err(command::failed("pg_rewind".into(), &done.status, NOTHING_TO_DO)),
                false => Ok(()),
            }
        });
        self.forget_tool_passwords();
        if let Err(error) = ended {
            // `pg_rewind` checks both sides before it changes anything.
            let untouched = matches!(&error, Error::Tool { output, .. } if is_refusal(output));
            if untouched {
                files::remove_file(&self.rewind_marker())?;
            }
            return Err(error);
        }
        self.prepare_role(true)?;
        files::remove_file(&self.rewind_marker()).map(|_| ())
    }

    /// Ensures a clean shutdown, so that the data files are consistent with the WAL.
    async fn ensure_clean_shutdown(&self, control: &ControlData) -> Result<()> {
        // A standby, a clone or rewound data must be recovered as a standby, because single-user
        // mode does not follow timelines.
        let as_standby =
            control.state.is_standby() || self.layout.data_dir.join("backup_label").exists();
        match (&control.state, as_standby) {
            (ControlState::ShutDown | ControlState::ShutDownInRecovery, false) => Ok(()),
            (ControlState::ShutDownInRecovery, true) => Ok(()),
            (_, true) => self.recover_as_standby().await,
            (_, false) => self.recover_as_primary().await,
        }
    }

    /// Runs crash recovery and a clean shutdown without accepting connections.
    async fn recover_as_primary(&self) -> Result<()> {
        self.prepare_role(false)?;
        let parameters = self.last_good().started.unwrap_or_default();
        self.write_config(&Settings { parameters, ..Settings::primary() }).await?;
        self.single_user("").await
    }

    /// Runs statements, one per line, in single-user mode.
    pub(crate) async fn single_user(&self, input: &str) -> Result<()> {
        let mut single = command::command(&self.installation.program("postgres"));
        single.arg("--single").arg("-D").arg(&self.layout.data_dir).arg("-c");
        single.arg(format!("config_file={}", self.config_file().display()));
        single.args(["-c", "exit_on_error=on", "-c", "log_min_error_statement=panic", DATABASE]);
        command::run(single, input, STALL_LIMIT).await.map(|_| ())
    }

    /// Runs the server as a standby without an upstream until it is consistent, then shuts it down
    /// cleanly. It listens only on its private socket.
    async fn recover_as_standby(&self) -> Result<()> {
        self.prepare_role(true)?;
        let parameters = self.last_good().started.unwrap_or_default();
        self.write_config(&Settings { parameters, ..Settings::standby(None) }).await?;
        let start = self.start_command();
        let log = &self.layout.log_file;
        let file = OpenOptions::new().append(true).create(true).open(log);
        let log = file.map_err(Error::io("open the log", log))?;
        let mut server = command::command(&start.program);
        server.args(&start.args).args(["-c", "listen_addresses="]).envs(start.env);
        server.arg("-c");
        server.arg(format!("unix_socket_directories={}", self.layout.run_dir.display()));
        server.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        let mut server = server.spawn().map_err(Error::io("start", &start.program))?;

        let outcome =
            command::watch("recovery before the rewind", server.id(), STALL_LIMIT, async {
                // Refused logins would fill the log, and count as progress.
                while !self.is_ready(server.id()) {
                    if let Ok(Some(status)) = server.try_wait() {
                        let tail = self.tail_log(8).join("\n");
                        return Err(command::failed("postgres".into(), &status, &tail));
                    }
                    sleep(POLL).await;
                }
                Ok(())
            });
        let outcome = outcome.await.and_then(|recovered| recovered);
        if let Some(pid) = server.id().and_then(|pid| i32::try_from(pid).ok()) {
            // SIGINT requests a fast shutdown. The server may have exited already.
            let _ = kill(Pid::from_raw(pid), Signal::SIGINT);
        }
        let what = "the shutdown before the rewind";
        command::watch(what, server.id(), STALL_LIMIT, server.wait()).await.and(outcome)
    }

    /// Whether the lock file says that the server with this process ID accepts connections.
    pub fn is_ready(&self, pid: Option<u32>) -> bool {
        let lock = std::fs::read_to_string(self.layout.data_dir.join("postmaster.pid"));
        let lines: Vec<_> = lock.iter().flat_map(|lock| lock.lines()).map(str::trim).collect();
        lines.get(7) == Some(&"ready") && lines[0].parse().ok() == pid
    }
}

/// Whether `pg_rewind` failed before it changed anything.
fn is_refusal(output: &str) -> bool {
    let began = output.contains("rewinding from");
    let refused = [
        NOTHING_TO_DO,
        "could not connect to server",
        "connection to server at",
        "source and target cluster",
        "must be shut down",
        "could not find common ancestor",
        "could not find previous WAL record",
        "needs to use either data checksums",
        "password authentication failed",
        "certificate verify failed",
        "SSL error",
        "channel binding",
    ]
    .iter()
    .any(|words| output.contains(words));
    refused && !began
}
