//! Adoption of an existing stand-alone server.

mod import;
mod options;
pub(crate) mod rules;
mod settings;

pub use import::{Import, ServerFiles};
pub use settings::kept_defaults;

use crate::{
    DataDir, Encryption, Error, Instance, Result, Settings, command, files,
    parameters::{Configuration, FLOORED},
    server::{
        roles::{DATABASE, statements},
        settings::quote,
    },
};
use sempre_model::cluster_state::Secrets;
use std::{
    collections::BTreeMap,
    fs,
    io::ErrorKind,
    net::TcpListener,
    path::{Path, PathBuf},
    time::Duration,
};

/// The server may make no progress for this long. A clean shutdown first flushes all dirty buffers.
const STOP_LIMIT: Duration = Duration::from_secs(300);
/// The interval at which a stopping server is checked.
const STOP_POLL: Duration = Duration::from_millis(20);
/// The suffix of the copy that is kept of each file that adoption changes.
pub(crate) const ORIGINAL: &str = "before-sempre";
/// Keeps the server's and the database's settings from failing the statements of adoption.
pub(crate) const SESSION_SETTINGS: &str =
    "SET default_transaction_read_only = off;\nSET statement_timeout = 0;\n";

impl Instance {
    /// Checks that the server will start as a member with this configuration. Changes nothing.
    pub async fn check_adoption(
        &self,
        configuration: &Configuration,
        encryption: Encryption,
    ) -> Result<()> {
        crate::server::init::refuse_root()?;
        let control = match self.inspect() {
            DataDir::Present(control) => control,
            DataDir::Foreign(foreign) => return Err(self.cannot("adopt", foreign.to_string())),
            DataDir::Missing | DataDir::Empty => return Err(self.cannot("adopt", "it is empty")),
        };
        if control.state.is_standby() || self.is_standby_prepared() {
            return Err(self.cannot("adopt", "it is a standby; adopt its primary instead"));
        }
        // The trial server sees only the raised values of these.
        let mut raised = configuration.parameters.clone();
        raised.retain(|name, _| FLOORED.contains(&name.as_str()));
        self.check_parameters(&raised).await?;
        let all = configuration.changed_from(&BTreeMap::new());
        let rejection = self.check_start(configuration, encryption, &all).await?;
        match rejection.map(|rejection| rejection.reason).or_else(|| self.taken_address()) {
            Some(why) => Err(self.cannot(
                "adopt",
                format!("the server would not start as a member, so it was left as it is: {why}"),
            )),
            None => Ok(()),
        }
    }

    /// An address of the member on which another program than the adopted server listens.
    fn taken_address(&self) -> Option<String> {
        let pid_file = fs::read_to_string(self.layout.data_dir.join("postmaster.pid"));
        let old_port = pid_file.ok().and_then(|text| text.lines().nth(3)?.trim().parse().ok());
        if self.running_pid().is_some() && old_port == Some(self.port) {
            return None;
        }
        self.listen_addresses.iter().find_map(|host| {
            let error = TcpListener::bind((host.as_str(), self.port)).err()?;
            (error.kind() == ErrorKind::AddrInUse).then(|| format!("{host}:{}: {error}", self.port))
        })
    }

    /// Takes over the data directory of a stand-alone primary: stops its server, adjusts its
    /// configuration files, and creates or corrects the roles of sempre. Can be repeated.
    ///
    /// Call [`Self::check_adoption`] first. `parameters` must already be stored in the cluster,
    /// because the imported ones are removed from `postgresql.auto.conf`.
    pub async fn adopt(
        &self,
        secrets: &Secrets,
        import: &Import,
        parameters: &BTreeMap<String, String>,
    ) -> Result<()> {
        self.stop_unmanaged().await?;
        self.adjust_files(import)?;
        self.write_config(&Settings { parameters: parameters.clone(), ..Settings::primary() })
            .await?;
        let mut lines: Vec<String> = [crate::ADMIN_ROLE, crate::REPLICATION_ROLE]
            .map(|role| {
                format!(
                    "DO $$BEGIN IF NOT EXISTS (SELECT FROM pg_roles WHERE rolname = '{role}') \
                     THEN CREATE ROLE {role}; END IF; END$$"
                )
            })
            .to_vec();
        lines.extend(statements(secrets, true));
        let input = format!("{SESSION_SETTINGS}{};\n", lines.join(";\n"));
        match self.single_user(&input).await {
            Err(Error::Tool { output, .. }) if output.contains(&format!("\"{DATABASE}\"")) => {
                self.create_database().await?;
                self.single_user(&input).await
            }
            done => done,
        }
    }

    /// Creates the database that the agent connects to, which an administrator may have dropped.
    async fn create_database(&self) -> Result<()> {
        let mut single = command::command(&self.installation.program("postgres"));
        single.arg("--single").arg("-D").arg(&self.layout.data_dir);
        single.arg(format!("--config_file={}", self.config_file().display())).arg("template1");
        let input = format!("{SESSION_SETTINGS}CREATE DATABASE {DATABASE} TEMPLATE template0;\n");
        command::run(single, &input, STOP_LIMIT).await.map(drop)
    }

    /// Puts what the cluster does not store into the data directory, which other members copy.
    fn adjust_files(&self, import: &Import) -> Result<()> {
        let own = |name: &str| self.layout.data_dir.join(name);
        let put_rules = |file: PathBuf, lines: &[String]| {
            let text = fs::read(&file).unwrap_or_default();
            match rules::parse(&String::from_utf8_lossy(&text)) == lines {
                true => Ok(()),
                false => replace(&file, (lines.join("\n") + "\n").as_bytes()),
            }
        };
        put_rules(own("pg_ident.conf"), &import.ident)?;
        if import.shared_hba() != import.hba {
            put_rules(own("pg_hba.conf"), &import.hba)?;
        }
        // Values that stayed in this file would override every later change in the cluster.
        let private = import.private.iter();
        let private: String = private.map(|(n, v)| format!("{n} = {}\n", quote(v))).collect();
        replace(&self.auto_conf(), private.as_bytes())?;
        for (file, index) in &import.outside_includes {
            let text = fs::read(file).map_err(Error::io("read", file))?;
            let mut lines: Vec<&[u8]> = text.split_inclusive(|byte| *byte == b'\n').collect();
            lines.insert((*index).min(lines.len()), b"# imported by sempre: ");
            replace(file, &lines.concat())?;
        }
        Ok(())
    }

    /// Stops an unmanaged standby that is running on the data directory. The WAL that it has
    /// received is on disk and is replayed later.
    pub async fn stop_unmanaged_standby(&self) -> Result<()> {
        if self.is_standby_prepared() { self.stop_unmanaged().await } else { Ok(()) }
    }

    pub(crate) async fn stop_unmanaged(&self) -> Result<()> {
        let Some(pid) = self.running_pid() else { return Ok(()) };
        tracing::info!(pid, "shutting down the unmanaged server");
        let mut stop = command::command(&self.installation.program("pg_ctl"));
        stop.arg("stop").arg("-D").arg(&self.layout.data_dir);
        stop.args(["--mode=fast", "--no-wait", "--silent"]);
        command::run(stop, "", STOP_LIMIT).await?;
        let stopped = async {
            while self.running_pid() == Some(pid) {
                tokio::time::sleep(STOP_POLL).await;
            }
        };
        command::watch("the shutdown of the server", Some(pid), STOP_LIMIT, stopped).await
    }
}

/// Replaces a file, and keeps a copy of its original contents.
fn replace(file: &Path, contents: &[u8]) -> Result<()> {
    let copy = file.with_added_extension(ORIGINAL);
    if let Ok(original) = fs::read(file)
        && !copy.exists()
    {
        files::write_atomically(&copy, &original)?;
    }
    files::write_atomically(file, contents).map(drop)
}
