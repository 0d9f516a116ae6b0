//! A private server on restored files. It has no network, and changes nothing by itself.

use crate::{
    private::Private,
    server::log_summary,
    settings::{self, Settings, pairs},
};
use anyhow::{Context, Result};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
    path::PathBuf,
};
use tempfile::TempDir;
use tokio::process::Command;

const SOCKET: &str = "mongodb.sock";
const LOG: &str = "mongod.log";

/// Restored files, and the program that opens them.
pub struct Files {
    /// The path of `mongod`.
    pub program: PathBuf,
    pub dir: PathBuf,
    /// The storage settings of the server that was backed up.
    pub storage: Settings,
}

/// The running server. Dropping it kills the process.
pub struct Scratch {
    pub private: Private,
    /// Holds the socket. The server has no authentication, so only this user may enter it.
    work: TempDir,
}

impl Files {
    /// Starts a writable stand-alone server.
    pub async fn start(&self) -> Result<Scratch> {
        // An oplog entry is larger than the document in it.
        self.start_with(pairs([("setParameter.allowDocumentsGreaterThanMaxUserSize", "true")]))
            .await
    }

    /// Starts a server that applies its oplog. Its stored configuration must name no real host.
    pub async fn recover(&self, set: &str) -> Result<Scratch> {
        self.start_with(pairs([
            (settings::SET_NAME, set),
            ("setParameter.takeUnstableCheckpointOnShutdown", "true"),
        ]))
        .await
    }

    async fn start_with(&self, mut settings: Settings) -> Result<Scratch> {
        let work = work_dir()?;
        let (socket, file) = (work.path().join(SOCKET), work.path().join("mongod.conf"));
        settings.extend(self.storage.clone());
        settings.extend(pairs([
            ("storage.dbPath", &std::path::absolute(&self.dir)?.to_string_lossy()),
            ("net.bindIp", &socket.to_string_lossy()),
            ("net.unixDomainSocket.enabled", "false"),
            ("storage.wiredTiger.engineConfig.cacheSizeGB", &cache_gb().to_string()),
            // The server then neither reads the oplog at its start nor truncates it. So the oplog
            // holds all entries to replay, whatever its size.
            ("setParameter.skipOplogSampling", "true"),
            // An entry is deeper than the document in it.
            ("setParameter.maxBSONDepth", "250"),
            ("setParameter.ttlMonitorEnabled", "false"),
            ("setParameter.disableLogicalSessionCacheRefresh", "true"),
            ("setParameter.diagnosticDataCollectionEnabled", "false"),
            // The log would get an entry for each batch.
            ("operationProfiling.slowOpThresholdMs", "600000"),
        ]));
        fs::write(&file, settings::document(&settings)?.to_string())?;
        let mut command = Command::new(&self.program);
        command.arg("--config").arg(&file).current_dir(work.path());
        sempre_guard::die_with_parent(command.as_std_mut());
        let started = Private::spawn(command, &socket, &work.path().join(LOG)).await;
        let private = started.with_context(|| {
            format!("{} did not start on the restored files", self.program.display())
        })?;
        Ok(Scratch { private, work })
    }
}

impl Scratch {
    pub fn socket(&self) -> PathBuf {
        self.work.path().join(SOCKET)
    }

    pub fn log_file(&self) -> PathBuf {
        self.work.path().join(LOG)
    }

    /// The connection string for MongoDB's tools and drivers.
    pub fn uri(&self) -> String {
        const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'-').remove(b'_');
        let socket = self.socket();
        let host = percent_encode(socket.as_os_str().as_encoded_bytes(), ESCAPED);
        format!("mongodb://{host}/")
    }

    /// Shuts the server down cleanly.
    pub async fn stop(self) -> Result<()> {
        let log = self.log_file();
        self.private.stop().await.with_context(|| log_summary(&log))
    }
}

/// A quarter of the available memory, which the server fills only as far as it needs. The default is
/// half of all memory, which a member's own server may already use.
fn cache_gb() -> u64 {
    ((sempre_fs_util::available_memory_bytes().unwrap_or_default() / 4) >> 30).max(1)
}

/// Creates a private directory. MongoDB's tools convert the path of a socket to lower case.
fn work_dir() -> std::io::Result<TempDir> {
    let default = std::env::temp_dir();
    let is_usable = !default.to_string_lossy().contains(char::is_uppercase);
    let parent = if is_usable { default } else { PathBuf::from("/tmp") };
    let name = format!("sempre-{:016x}", rand::random::<u64>());
    let mode = Permissions::from_mode(0o700);
    tempfile::Builder::new().prefix(&name).rand_bytes(0).permissions(mode).tempdir_in(parent)
}
