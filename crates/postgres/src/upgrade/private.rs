//! The servers of an upgrade. They have the cluster's parameters, and only a private socket.

use super::{LIMIT, Upgrade};
use crate::{Error, Installation, Instance, Layout, PrivateServer, Result, Settings, command};
use std::{fs, path::Path, time::Duration};
use tokio::{process::Command, time::sleep};

/// The interval at which a starting server is checked.
const POLL: Duration = Duration::from_millis(10);

/// A configured private server.
pub(super) struct Private {
    pub instance: Instance,
    pub superuser: String,
    /// The server's options. They contain no character that a shell interprets.
    pub options: Vec<String>,
}

/// A running private server. It ends when it is dropped.
pub(super) struct Running(PrivateServer);

impl Upgrade {
    pub(super) async fn private(
        &self,
        installation: &Installation,
        data_dir: &Path,
        settings: &Settings,
    ) -> Result<Private> {
        let config_dir = self.work.join(format!("config-{}", installation.major));
        let layout = Layout {
            data_dir: data_dir.to_owned(),
            // Routers connect to the sockets in the member's own run directory.
            run_dir: self.old.layout.run_dir.join("u"),
            log_file: config_dir.join("server.log"),
            config_dir,
            ..self.old.layout.clone()
        };
        let instance = Instance {
            installation: installation.clone(),
            layout,
            listen_addresses: Vec::new(),
            socket_dirs: Vec::new(),
            ..self.old.clone()
        };
        // The client rules are included, so that the server refuses those that it cannot use.
        let hba = vec!["local all all trust".into(), self.old.client_rules(&settings.hba)?];
        instance.write_config(&Settings { admitted: true, hba, ..settings.clone() }).await?;
        let (locks, workers) = self.old.lock_table_setting(installation.major);
        let mut options = vec![
            format!("--config_file={}", instance.config_file().display()),
            "--default_transaction_read_only=off".into(),
            // The running server may have most of the memory, and only catalogs are read here.
            "--huge_pages=off".into(),
            "--shared_buffers=256MB".into(),
            "--min_dynamic_shared_memory=0".into(),
            format!("--{locks}={workers}"),
        ];
        if data_dir != self.data_dir() {
            // The WAL of these servers does not belong to the cluster's history.
            options.extend(["--archive_mode=off".into(), "--fsync=off".into()]);
        }
        let file = self.work.join("superuser");
        let superuser = fs::read_to_string(&file).map_err(Error::io("read", &file))?;
        Ok(Private { instance, superuser, options })
    }
}

impl Private {
    /// Starts the server in binary upgrade mode, in which no background process changes a table.
    pub async fn start(&self) -> Result<Running> {
        self.start_with(&["-b"]).await
    }

    pub async fn start_with(&self, options: &[&str]) -> Result<Running> {
        let Layout { data_dir, log_file, .. } = &self.instance.layout;
        let program = self.instance.installation.program("postgres");
        let log = fs::File::create(log_file).map_err(Error::io("create", log_file))?;
        let mut server = command::command(&program);
        server.arg("-D").arg(data_dir).args(options).args(&self.options);
        let child = PrivateServer::spawn(server.into_std(), log);
        let mut child = child.map_err(Error::io("start", &program))?;
        let pid = Some(child.id());
        let started = async {
            while !self.instance.is_ready(pid) {
                if let Some(status) =
                    child.exit_status().map_err(Error::io("wait for", &program))?
                {
                    let log = fs::read_to_string(log_file).unwrap_or_default();
                    let name = format!("PostgreSQL {}", self.instance.installation.major);
                    return Err(command::failed(name, &status, &log));
                }
                sleep(POLL).await;
            }
            Ok(())
        };
        command::watch("the start of the server", pid, LIMIT, started).await??;
        Ok(Running(child))
    }

    /// `psql`, logged in as the bootstrap superuser.
    pub fn psql(&self) -> Command {
        self.psql_in("template1")
    }

    /// Like [`Self::psql`], in another database.
    pub fn psql_in(&self, database: &str) -> Command {
        let mut psql = client(&self.instance, &self.instance.installation, "psql");
        psql.env("PGDATABASE", database).args(["-XAtq", "-U", &self.superuser]);
        psql
    }
}

/// A client program for the private socket of a server.
pub(super) fn client(server: &Instance, installation: &Installation, name: &str) -> Command {
    let mut client = command::command(&installation.program(name));
    client.env("PGHOST", &server.layout.run_dir).env("PGPORT", server.port.to_string());
    client.arg("--no-password");
    client
}

impl Running {
    /// Shuts the server down cleanly.
    pub async fn stop(mut self) -> Result<()> {
        let pid = Some(self.0.id());
        let status = command::watch("the server's shutdown", pid, LIMIT, self.0.stop()).await?;
        match status.map_err(Error::io("wait for", "postgres"))? {
            status if status.success() => Ok(()),
            status => Err(command::failed("postgres".into(), &status, "its shutdown failed")),
        }
    }
}
