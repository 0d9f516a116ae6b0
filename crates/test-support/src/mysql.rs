//! A MariaDB or MySQL server that sempre does not manage.

use crate::{free_port, poll::until_started, run, template::Template, user::is_root};
use rustls::pki_types::CertificateDer;
use std::{
    fs::{self, File},
    net::SocketAddr,
    os::unix::net::UnixStream,
    path::PathBuf,
    process::{Child, Command, Stdio},
    sync::Mutex,
};
use tempfile::TempDir;

/// A server on 127.0.0.1. It is stopped and removed when dropped.
pub struct Server {
    pub name: &'static str,
    pub port: u16,
    pub certificate: CertificateDer<'static>,
    binary: PathBuf,
    options: Vec<&'static str>,
    directory: TempDir,
    process: Mutex<Option<Child>>,
}

impl Server {
    /// Starts MariaDB with these options.
    pub fn mariadb(name: &'static str, options: &[&'static str]) -> Self {
        let server = Self::empty(name, "mariadbd".into(), options);
        let mut install = Command::new("mariadb-install-db");
        install.args(["--no-defaults", "--force", "--skip-test-db", "--skip-name-resolve"]);
        install.arg("--auth-root-authentication-method=normal").args(server.directories());
        server.prepare(&mut install);
        server.start();
        server
    }

    /// Starts the MySQL server that `SEMPRE_MYSQLD` names with these options.
    pub fn mysql(name: &'static str, options: &[&'static str]) -> Self {
        let binary = std::env::var_os("SEMPRE_MYSQLD").expect("SEMPRE_MYSQLD names a mysqld");
        let server = Self::empty(name, binary.into(), options);
        server.prepare(server.command().arg("--initialize-insecure"));
        // The server generates its own UUID and RSA key if these files are missing.
        for file in ["auto.cnf", "private_key.pem", "public_key.pem"] {
            fs::remove_file(server.path("data").join(file)).unwrap();
        }
        server.start();
        server
    }

    fn empty(name: &'static str, binary: PathBuf, options: &[&'static str]) -> Self {
        let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let server = Self {
            name,
            port: free_port(),
            certificate: made.cert.der().clone(),
            binary,
            options: options.to_vec(),
            directory: TempDir::with_prefix("sempre-my-").unwrap(),
            process: Mutex::new(None),
        };
        fs::create_dir(server.path("tmp")).unwrap();
        fs::write(server.path("server.crt"), made.cert.pem()).unwrap();
        fs::write(server.path("server.key"), made.signing_key.serialize_pem()).unwrap();
        server
    }

    fn prepare(&self, initialize: &mut Command) {
        Template::of(&self.binary, &[]).copy_or(&self.path("data"), || run(initialize));
    }

    /// A path in the server's directory. The data directory is `data`.
    pub fn path(&self, file: &str) -> PathBuf {
        self.directory.path().join(file)
    }

    fn option(&self, name: &str, file: &str) -> String {
        format!("--{name}={}", self.path(file).display())
    }

    /// Concurrent servers need separate directories for temporary tables.
    fn directories(&self) -> [String; 2] {
        [self.option("datadir", "data"), self.option("tmpdir", "tmp")]
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.binary);
        command.arg("--no-defaults").args(self.directories());
        command.args(is_root().then_some("--user=root")).stdin(Stdio::null());
        command
    }

    pub fn start(&self) {
        let log = File::create(self.path("log")).unwrap();
        let child = self
            .command()
            .arg(self.option("socket", "socket"))
            .args([self.option("ssl-cert", "server.crt"), self.option("ssl-key", "server.key")])
            .args([format!("--port={}", self.port), format!("--report-host={}", self.name)])
            .args(["--bind-address=127.0.0.1", "--skip-name-resolve", "--local-infile=1"])
            .arg("--innodb-buffer-pool-size=16M")
            .args(&self.options)
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn();
        *self.process.lock().unwrap() = Some(child.unwrap());
        // The server opens its Unix-domain socket last.
        until_started(&self.path("log"), || UnixStream::connect(self.path("socket")).is_ok());
    }

    /// Kills the server with SIGKILL, so that it sends no error.
    pub fn kill(&self) {
        let Some(mut child) = self.process.lock().unwrap().take() else { return };
        child.kill().unwrap();
        child.wait().unwrap();
    }

    /// Runs statements as root.
    pub fn administer(&self, sql: &str) {
        let socket = self.option("socket", "socket");
        run(Command::new("mariadb").args(["--no-defaults", "-uroot", "-e", sql, &socket]));
    }

    pub fn address(&self) -> SocketAddr {
        ([127, 0, 0, 1], self.port).into()
    }

    #[cfg(feature = "route")]
    pub fn target(&self) -> sempre_route::Target {
        crate::route::target(self.name, self.port)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}
