//! A PostgreSQL server that sempre does not manage.

use super::{USER, command, initdb, program};
use crate::{free_port, poll::until_started, run, template::Template, tls, user};
use std::{
    fs::{self, File},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Child, Command},
    sync::Mutex,
};
use tempfile::TempDir;

/// A server on 127.0.0.1. It is stopped and removed when dropped.
pub struct Server {
    pub name: &'static str,
    pub port: u16,
    parameters: &'static [&'static str],
    directory: TempDir,
    process: Mutex<Option<Child>>,
}

/// Creates a data directory that is cheap to copy. A third of the usual files are those of `template0`.
fn initialize_small(data: &Path) {
    initdb(data, &["--wal-segsize=1"]);
    let script = data.with_extension("sql");
    fs::write(&script, "alter database template0 is_template false\ndrop database template0\n")
        .unwrap();
    let mut single = command("postgres");
    single.args(["--single", "-F", "--exit_on_error=on", "-D"]).arg(data).arg("postgres");
    run(single.stdin(File::open(script).unwrap()));
}

impl Server {
    /// Starts a server that offers TLS with the certificate of [`tls::of_servers`].
    pub fn new(name: &'static str) -> Self {
        let made = tls::of_servers();
        let (certificate, key) = (made.cert.pem(), made.signing_key.serialize_pem());
        let files = [("server.crt", certificate.as_str()), ("server.key", key.as_str())];
        Self::with(name, &["ssl=on", "max_connections=60"], &files)
    }

    /// Starts a server with these parameters, and with these files in its data directory.
    pub fn with(
        name: &'static str,
        parameters: &'static [&'static str],
        files: &[(&str, &str)],
    ) -> Self {
        let server = Self::empty(name, parameters);
        let data = server.data();
        Template::of(&program("postgres"), &["small"]).copy_or(&data, || initialize_small(&data));
        for (file, text) in files {
            server.write(file, text);
        }
        server.start();
        server
    }

    /// Starts a streaming standby of `primary`.
    pub fn standby(name: &'static str, primary: &Server) -> Self {
        let server = Self::empty(name, primary.parameters);
        run(command("pg_basebackup")
            .args(["-R", "-X", "stream", "-c", "fast", "--no-sync", "-h", "127.0.0.1"])
            .args(["-U", "postgres", "-p", &primary.port.to_string(), "-D"])
            .arg(server.data()));
        server.start();
        server
    }

    fn empty(name: &'static str, parameters: &'static [&'static str]) -> Self {
        let directory = TempDir::with_prefix("sempre-pg-").unwrap();
        user::give(directory.path(), USER);
        Self { name, port: free_port(), parameters, directory, process: Mutex::new(None) }
    }

    fn data(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    pub fn start(&self) {
        let (log_file, port) = (self.directory.path().join("log"), self.port.to_string());
        let log = File::create(&log_file).unwrap();
        let child = command("postgres")
            .arg("-D")
            .arg(self.data())
            .args(["-p", &port, "-c", &format!("cluster_name={}", self.name)])
            .args(["-c", "listen_addresses=127.0.0.1", "-c", "unix_socket_directories="])
            .args(["-c", "fsync=off", "-c", "shared_buffers=16MB", "-c", "autovacuum=off"])
            .args(self.parameters.iter().flat_map(|parameter| ["-c", parameter]))
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn();
        *self.process.lock().unwrap() = Some(child.unwrap());
        // The postmaster writes its state in the eighth line.
        until_started(&log_file, || {
            let lock = fs::read_to_string(self.data().join("postmaster.pid")).unwrap_or_default();
            lock.lines().nth(7).is_some_and(|state| state.trim() == "ready")
        });
    }

    /// Replaces a file in the data directory.
    pub fn write(&self, file: &str, text: &str) {
        let file = self.data().join(file);
        fs::write(&file, text).unwrap();
        fs::set_permissions(&file, PermissionsExt::from_mode(0o600)).unwrap();
        user::give(&file, USER);
    }

    /// Sends a signal such as `-INT`, and waits until the server has exited.
    pub fn signal(&self, signal: &str) {
        let mut process = self.process.lock().unwrap();
        let Some(mut child) = process.take() else { return };
        run(Command::new("kill").args([signal, &child.id().to_string()]));
        child.wait().unwrap();
    }

    #[cfg(feature = "route")]
    pub fn target(&self) -> sempre_route::Target {
        crate::route::target(self.name, self.port)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // SIGKILL would leave the children of the postmaster behind.
        self.signal("-QUIT");
    }
}
