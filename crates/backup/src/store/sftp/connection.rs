//! An SFTP session over OpenSSH's `ssh`, which reads no configuration and no key of its user.

use futures_util::{StreamExt, TryStreamExt, stream};
use russh_sftp::{
    client::{RawSftpSession, error::Error},
    protocol::{File, FileAttributes, OpenFlags, SftpHandle, StatusCode},
};
use sempre_model::backup::SftpLocation;
use std::{
    io::{self, Write},
    ops::Range,
    process::Stdio,
    time::Duration,
};
use tokio::process::{Child, Command};

/// The largest read or write that every server accepts.
const CHUNK_BYTES: usize = 32 << 10;
const CHUNKS_AT_ONCE: usize = 32;
const TIMEOUT: Duration = Duration::from_secs(120);
const OPTIONS: [&str; 10] = [
    "BatchMode=yes",
    "StrictHostKeyChecking=yes",
    "HostKeyAlias=sempre",
    "GlobalKnownHostsFile=/dev/null",
    "CheckHostIP=no",
    "IdentitiesOnly=yes",
    "IdentityAgent=none",
    "ConnectTimeout=10",
    "ServerAliveInterval=10",
    "LogLevel=ERROR",
];

pub type Tried<T> = Result<T, Error>;

pub struct Connection {
    pub sftp: RawSftpSession,
    pub can_sync: bool,
    pub can_link: bool,
    _ssh: Child,
}

/// Returns `None` for an error with this status.
pub fn unless<T>(code: StatusCode, result: Tried<T>) -> Tried<Option<T>> {
    match result {
        Err(Error::Status(status)) if status.status_code == code => Ok(None),
        result => result.map(Some),
    }
}

impl Connection {
    /// An error of the kind `ConnectionAborted` may be temporary.
    pub async fn open(at: &SftpLocation) -> io::Result<Self> {
        let file = |text: String| {
            let mut file = tempfile::NamedTempFile::new()?;
            file.write_all(text.as_bytes()).map(|()| file)
        };
        let key =
            file(at.private_key.0.trim().lines().flat_map(|line| [line.trim(), "\n"]).collect())?;
        let known = file(at.host_keys.iter().map(|key| format!("sempre {key}\n")).collect())?;
        let mut ssh = Command::new("ssh");
        ssh.args(OPTIONS.map(|option| format!("-o{option}")))
            .arg(format!("-oUserKnownHostsFile={:?}", known.path()))
            .arg("-i")
            .arg(key.path());
        ssh.args([
            "-F",
            "/dev/null",
            "-p",
            &at.port.to_string(),
            "-l",
            &at.user,
            "-s",
            "--",
            &at.host,
            "sftp",
        ]);
        ssh.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let mut ssh = ssh.spawn().map_err(|why| {
            io::Error::other(format!("could not run `ssh` ({why}); install OpenSSH's client"))
        })?;
        let (output, input) =
            ssh.stdout.take().zip(ssh.stdin.take()).ok_or(io::ErrorKind::BrokenPipe)?;
        let sftp = RawSftpSession::new(tokio::io::join(output, input));
        sftp.set_timeout(TIMEOUT.as_secs());
        let version = tokio::select! {
            version = sftp.init() => version.ok(),
            _ = ssh.wait() => None,
        };
        if let Some(version) = version {
            return Ok(Self {
                sftp,
                can_sync: version.extensions.contains_key("fsync@openssh.com"),
                can_link: version.extensions.contains_key("hardlink@openssh.com"),
                _ssh: ssh,
            });
        }
        // It has usually exited.
        let _ = ssh.start_kill();
        let printed = String::from_utf8_lossy(&ssh.wait_with_output().await?.stderr)
            .trim()
            .replace(['\r', '\n'], " ");
        Err(if printed.contains("Host key verification failed") {
            io::Error::other(
                "the server's host key is not the expected one, so nothing was sent. If it has \
                 changed on purpose, name the new one with --sftp-host-key of `sempre backup \
                 credentials`",
            )
        } else if printed.contains("Permission denied") {
            io::Error::other(format!(
                "the server refused the key, or the key has a passphrase: {printed}"
            ))
        } else {
            io::Error::new(
                io::ErrorKind::ConnectionAborted,
                format!("no SFTP session was opened: {printed}"),
            )
        })
    }

    pub async fn open_file(&self, path: &str, flags: OpenFlags) -> Tried<SftpHandle> {
        let permissions = flags.contains(OpenFlags::CREATE).then_some(0o600);
        Ok(self
            .sftp
            .open(path, flags, FileAttributes { permissions, ..FileAttributes::empty() })
            .await?
            .handle)
    }

    /// Closes a handle, and returns the first error.
    pub async fn close<T>(&self, handle: SftpHandle, result: Tried<T>) -> Tried<T> {
        let closed = self.sftp.close(handle).await;
        result.and_then(|value| closed.map(|_| value))
    }

    /// Writes durably, if the server can.
    pub async fn write(&self, handle: &SftpHandle, offset: u64, bytes: &[u8]) -> Tried<()> {
        let chunks = bytes.chunks(CHUNK_BYTES).zip((offset..).step_by(CHUNK_BYTES));
        crate::at_most(
            CHUNKS_AT_ONCE,
            chunks.map(|(chunk, at)| self.sftp.write(handle, at, chunk.to_vec())),
        )
        .await?;
        if self.can_sync {
            self.sftp.fsync(handle).await?;
        }
        Ok(())
    }

    pub async fn sync_directory(&self, path: &str) -> Tried<()> {
        match self.open_file(path, OpenFlags::READ).await {
            Ok(handle) => self.close(handle.clone(), self.write(&handle, 0, &[]).await).await,
            // Not every server opens a directory as a file.
            Err(Error::Status(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Creates a directory and its parents.
    pub async fn create_directory(&self, path: &str) -> Tried<()> {
        if path.is_empty() || unless(StatusCode::NoSuchFile, self.sftp.stat(path).await)?.is_some()
        {
            return Ok(());
        }
        Box::pin(self.create_directory(super::parent(path))).await?;
        if let Err(error) = self.sftp.mkdir(path, FileAttributes::empty()).await {
            // Another writer may have created it.
            self.sftp.stat(path).await.map_err(|_| error)?;
        }
        self.sync_directory(&format!("{}/", super::parent(path))).await
    }

    pub async fn read(&self, path: &str, range: Range<u64>) -> Tried<Vec<u8>> {
        let handle = self.open_file(path, OpenFlags::READ).await?;
        let read = async {
            let end = self.sftp.fstat(&handle).await?.attrs.len().min(range.end);
            let chunk = |at: u64| self.read_chunk(&handle, at..end.min(at + CHUNK_BYTES as u64));
            stream::iter((range.start..end).step_by(CHUNK_BYTES))
                .map(chunk)
                .buffered(CHUNKS_AT_ONCE)
                .try_concat()
                .await
        };
        self.close(handle.clone(), read.await).await
    }

    /// A server may return less than was requested.
    async fn read_chunk(&self, handle: &SftpHandle, mut range: Range<u64>) -> Tried<Vec<u8>> {
        let mut all = Vec::new();
        while !range.is_empty() {
            let data =
                self.sftp.read(handle, range.start, (range.end - range.start) as u32).await?.data;
            if data.is_empty() {
                return Err(Error::UnexpectedPacket);
            }
            range.start += data.len() as u64;
            all.extend(data);
        }
        Ok(all)
    }

    /// The entries of a directory. A missing one has none.
    pub async fn entries(&self, path: &str) -> Tried<Vec<File>> {
        let Some(opened) = unless(StatusCode::NoSuchFile, self.sftp.opendir(path).await)? else {
            return Ok(Vec::new());
        };
        let read = async {
            let mut all = Vec::new();
            while let Some(more) = unless(StatusCode::Eof, self.sftp.readdir(&opened.handle).await)?
            {
                all.extend(more.files);
            }
            Ok(all)
        };
        self.close(opened.handle.clone(), read.await).await
    }
}
