//! Test fixture: a server that an administrator runs without sempre.

use crate::{
    common::{
        cluster::{Cluster, Spec, data},
        told, until,
    },
    mariadb::rig::{EngineSetup, client},
};
use sempre_test_support::user::give;
use std::{
    fs,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

/// The server's directory, and its process if it is running.
pub struct Old {
    pub home: PathBuf,
    /// Empty for MariaDB, which is in the `PATH`.
    programs: Option<PathBuf>,
    server: Option<Child>,
}

impl Old {
    /// Initialises a database in `home`. Root logs in without a password.
    pub fn make(home: &Path, make: &EngineSetup) -> Self {
        let old = Self::there(home, make);
        fs::create_dir(home).unwrap();
        give(home, "postgres");
        let data = format!("--datadir={}", old.data_dir().display());
        let mut install = match make.name {
            "mariadb" => {
                let mut install = old.program("mariadb-install-db");
                let without = "--auth-root-authentication-method=normal";
                install.args(["--no-defaults", "--skip-test-db", without]);
                install
            }
            _ => {
                let mut install = old.program("mysqld");
                install.args(["--no-defaults", "--initialize-insecure"]);
                install
            }
        };
        // A starting server deletes the temporary files there, so servers must not share the
        // directory.
        install.arg(format!("--tmpdir={}", home.display()));
        let install = install.arg(data).stdout(Stdio::null()).stderr(Stdio::null());
        assert!(install.status().unwrap().success());
        old
    }

    /// Uses an existing database.
    pub fn there(home: &Path, make: &EngineSetup) -> Self {
        Self { home: home.to_owned(), programs: make.programs.clone(), server: None }
    }

    pub fn data_dir(&self) -> PathBuf {
        self.home.join("data")
    }

    /// Runs the server with this option file, until [`Old::stop`].
    pub fn start(&mut self, file: &Path) {
        let server = if self.programs.is_some() { "mysqld" } else { "mariadbd" };
        let mut server = self.program(server);
        server.arg(format!("--defaults-file={}", file.display()));
        server.arg(format!("--datadir={}", self.data_dir().display()));
        server.arg(format!("--socket={}", self.home.join("socket").display()));
        if self.programs.is_some() {
            server.args(["--mysqlx=OFF", "--performance-schema=OFF"]);
        }
        let log = fs::File::create(self.home.join("log")).unwrap();
        self.server = Some(server.stdout(Stdio::null()).stderr(log).spawn().unwrap());
        until("the old server answers", || self.run("SELECT 1").ok());
    }

    /// Runs statements as the administrator.
    pub fn run(&self, statements: &str) -> Result<String, String> {
        let output = client(&self.home.join("socket")).args(["-uroot", "-e", statements]).output();
        let (code, out, err) = told(output.unwrap());
        if code == 0 { Ok(out) } else { Err(err) }
    }

    pub fn stop(&mut self) {
        self.run("SHUTDOWN").unwrap();
        assert!(self.server.take().unwrap().wait().unwrap().success());
    }

    /// Whether the server has exited, for example because sempre stopped it.
    pub fn has_ended(&mut self) -> bool {
        self.server.as_mut().is_none_or(|server| server.try_wait().unwrap().is_some())
    }

    /// A command that runs as the members' user.
    pub fn program(&self, name: &str) -> Command {
        let program = self.programs.as_ref().map_or(name.into(), |folder| folder.join(name));
        if !nix::unistd::geteuid().is_root() {
            return Command::new(program);
        }
        let mut command = Command::new("runuser");
        command.args(["-u", "postgres", "--"]).arg(program);
        command
    }
}

impl Drop for Old {
    fn drop(&mut self) {
        if self.server.is_some() && !self.has_ended() {
            let _ = self.run("SHUTDOWN");
            let _ = self.server.take().map(|mut server| server.wait());
        }
    }
}

/// Configures a member that adopts a server. Returns the server's directory.
pub fn place(cluster: &mut Cluster, make: &EngineSetup, name: &str) -> PathBuf {
    let home = cluster.folder.path().join(format!("old-{name}"));
    let more = format!(
        "[{}]\n{}\ndata_dir = \"{}\"\nconfig_file = \"{}\"",
        make.name,
        make.config.lines().nth(1).unwrap_or_default(),
        home.join("data").display(),
        home.join("my.cnf").display()
    );
    cluster.place(Spec { more, ..data(name) });
    home
}
