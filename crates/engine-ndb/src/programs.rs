//! Finds the programs of NDB Cluster, and builds their arguments.

use crate::config::MANAGER_ID;
use anyhow::{Context, Result, ensure};
use sempre_member::{Config, MemberDir};
use sempre_model::{
    MemberKind, host_port,
    ndb::{DataNodeId, Place},
};
use sempre_mysql::{Flavour, Installation};
use std::{
    fs,
    path::{Path, PathBuf},
    process::Stdio,
};
use tokio::process::Command;

pub const MANAGER: &str = "ndb_mgmd";
pub const DATA_NODE: &str = "ndbmtd";
pub const RESTORE: &str = "ndb_restore";
/// Earlier releases cannot require TLS.
const OLDEST_VERSION: u32 = 80_400;
const INSTALL: &str =
    "install the packages of MySQL NDB Cluster 8.4 or later, or set `ndb_bin_dir` in `[mysql]`";

/// The programs of a member.
#[derive(Clone, Debug)]
pub struct Programs {
    dirs: Vec<PathBuf>,
    /// The SQL node's binaries. A witness has none.
    pub sql: Installation,
}

impl Programs {
    /// Finds the programs that a member of this kind needs.
    pub fn find(config: &Config) -> Result<Self> {
        let named =
            std::env::var_os("SEMPRE_NDB_BIN").filter(|dir| !dir.is_empty()).map(PathBuf::from);
        let dirs = match named.or(config.mariadb.ndb_bin_dir.clone()) {
            // The packages put the servers and the tools into different directories.
            Some(dir) if dir.ends_with("bin") || dir.ends_with("sbin") => {
                vec![dir.clone(), dir.with_file_name("sbin"), dir.with_file_name("bin")]
            }
            Some(dir) => vec![dir],
            None => {
                let usual = ["/usr/sbin", "/usr/bin", "/usr/local/mysql/bin"].map(PathBuf::from);
                let path = std::env::var_os("PATH").unwrap_or_default();
                config
                    .mariadb
                    .bin_dir
                    .iter()
                    .cloned()
                    .chain(usual)
                    .chain(std::env::split_paths(&path))
                    .collect()
            }
        };
        let mut found = Self { dirs, sql: Installation::absent(Flavour::Mysql) };
        ensure!(found.version(MANAGER)? >= OLDEST_VERSION, "`{MANAGER}` is too old; {INSTALL}");
        if config.kind == MemberKind::Data {
            found.path(DATA_NODE)?;
            found.path(RESTORE)?;
            found.sql = Installation::find(Flavour::Mysql, config.mariadb.bin_dir.as_deref())?;
        }
        Ok(found)
    }

    /// The programs in a directory, which may have links to them.
    pub fn in_dir(dir: &Path) -> Result<Self> {
        let mut found = Self { dirs: vec![dir.into()], sql: Installation::absent(Flavour::Mysql) };
        for name in [MANAGER, DATA_NODE, RESTORE] {
            found.path(name)?;
        }
        let server = dir.join("mysqld").canonicalize().ok();
        found.sql = Installation::find(Flavour::Mysql, server.as_deref().and_then(Path::parent))?;
        Ok(found)
    }

    /// Links the programs into the member directory, where a drill finds them.
    pub fn link(&self, member: &MemberDir) -> Result<()> {
        let dir = member.ndb_programs();
        sempre_fs_util::remove(&dir)?;
        fs::create_dir_all(&dir)?;
        std::os::unix::fs::symlink(self.sql.program("mysqld")?, dir.join("mysqld"))?;
        for name in [MANAGER, DATA_NODE, RESTORE] {
            std::os::unix::fs::symlink(self.path(name)?, dir.join(name))?;
        }
        Ok(())
    }

    pub fn path(&self, name: &str) -> Result<PathBuf> {
        let found = self.dirs.iter().map(|dir| dir.join(name)).find(|path| path.is_file());
        found.with_context(|| {
            format!("`{name}` was not found in {}; {INSTALL}", self.dirs[0].display())
        })
    }

    /// The version of a program, such as 80403.
    pub fn version(&self, name: &str) -> Result<u32> {
        version_of(&self.path(name)?)
    }

    /// Runs a program to its end, and returns its exit status and its output.
    pub async fn run(
        &self,
        name: &str,
        args: &[String],
    ) -> Result<(std::process::ExitStatus, String)> {
        // The management node refuses a working directory that it cannot write to.
        let dir = tempfile::tempdir()?;
        let output = Command::new(self.path(name)?)
            .args(args)
            .current_dir(&dir)
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .output()
            .await?;
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        Ok((output.status, text))
    }
}

/// The version of the NDB program at a path.
pub fn version_of(path: &Path) -> Result<u32> {
    let run = || std::process::Command::new(path).args(["--no-defaults", "--version"]).output();
    let output = sempre_fs_util::run_blocking(run)
        .with_context(|| format!("could not run {}", path.display()))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let version = text
        .split([' ', ',', '\n'])
        .find_map(|word| sempre_mysql::version(word.strip_prefix("ndb-")?));
    version.with_context(|| format!("{} did not report its version; {INSTALL}", path.display()))
}

/// The last lines of a program's output that report an error, or else its last lines.
pub fn errors(output: &str) -> String {
    let is_error = |line: &&str| {
        ["ERROR", "ALERT", "rror:", "Failed", "failed:", "Permanent:"]
            .iter()
            .any(|it| line.contains(it))
    };
    let mut lines = Vec::from_iter(output.lines().filter(is_error));
    if lines.is_empty() {
        lines = output.lines().collect();
    }
    let last = lines[lines.len().saturating_sub(4)..].iter();
    Vec::from_iter(last.map(|line| line.split_once(" -- ").map_or(*line, |(_, text)| text).trim()))
        .join(" / ")
}

/// The options with which a node finds the management node, and proves that it may connect.
pub fn connection(manager: &Place, tls_dir: &Path, id: usize) -> Vec<String> {
    vec![
        format!("--ndb-connectstring={}", host_port::join(&manager.host, manager.port)),
        format!("--ndb-nodeid={id}"),
        format!("--ndb-tls-search-path={}", tls_dir.display()),
        "--ndb-mgm-tls=strict".into(),
    ]
}

/// The arguments of a management node whose working directory has `config.ini`.
pub fn manager_arguments(manager: &Place, tls_dir: &Path) -> Vec<String> {
    let fixed = ["--no-defaults", "--nodaemon", "--config-file=config.ini", "--skip-config-cache"]
        .map(String::from);
    let own = [
        format!("--ndb-nodeid={MANAGER_ID}"),
        format!("--ndb-tls-search-path={}", tls_dir.display()),
        format!("--bind-address={}", manager.host),
    ];
    [&fixed[..], &own].concat()
}

/// The arguments of a data node, which keeps its files in its working directory.
pub fn data_node_arguments(
    manager: &Place,
    tls_dir: &Path,
    (id, own): (DataNodeId, &Place),
) -> Vec<String> {
    let first =
        vec!["--no-defaults".into(), "--foreground".into(), format!("--bind-address={}", own.host)];
    [first, connection(manager, tls_dir, id)].concat()
}
