//! Tests whether the rename of an SFTP server is atomic.
//!
//! OpenSSH renames a file by creating a hard link, which fails if the name exists. On a file system
//! without hard links, it looks for the name first and renames afterwards. A race seldom hits that
//! short interval, so hard links are tested too.

use super::{NEW_FILE, connection::Tried};
use crate::concurrently;
use futures_util::future::join_all;
use russh_sftp::{
    client::{RawSftpSession, error::Error},
    protocol::{FileAttributes, StatusCode},
};

/// The number of names for which two sessions race.
const RACES: usize = 32;
const NO_LINKS: &str = "its file system has no hard links, so two writers could both create the same file. Choose a \
     directory on another file system";
const TWO_WINNERS: &str = "two writers could both create the same file in a test of its rename";

/// Returns why two writers can both succeed, if they can. The names of the test files begin with
/// `stem`. `can_link` says whether the server offers hard links.
pub async fn find_fault(
    sessions: [&RawSftpSession; 2],
    can_link: bool,
    stem: &str,
) -> Tried<Option<&'static str>> {
    let names = |role: &str| Vec::from_iter((0..RACES).map(|race| format!("{stem}-{race}-{role}")));
    let [first, second, targets] = ["first", "second", "target"].map(names);
    let ([a, b], link) = (sessions, format!("{stem}-link"));
    let tested = async {
        concurrently(first.iter().chain(&second).map(|name| create(a, name))).await?;
        if can_link {
            match a.hardlink(&first[0], &link).await {
                // A server may forbid the request, and still use links itself.
                Err(Error::Status(status))
                    if status.status_code == StatusCode::PermissionDenied => {}
                Err(Error::Status(_)) => return Ok(Some(NO_LINKS)),
                linked => drop(linked?),
            }
        }
        let mut fault = None;
        for ((first, second), target) in first.iter().zip(&second).zip(&targets) {
            match tokio::join!(a.rename(first, target), b.rename(second, target)) {
                (Ok(_), Ok(_)) => fault = Some(TWO_WINNERS),
                (Ok(_), Err(Error::Status(_))) | (Err(Error::Status(_)), Ok(_)) => {}
                (Err(error), _) | (_, Err(error)) => return Err(error),
            }
        }
        Ok(fault)
    }
    .await;
    // A collection removes the files that remain.
    let all = first.iter().chain(&second).chain(&targets).chain([&link]);
    let removals = Vec::from_iter(all.map(|name| a.remove(name)));
    join_all(removals).await;
    tested
}

async fn create(session: &RawSftpSession, path: &str) -> Tried<()> {
    let opened = session.open(path, NEW_FILE, FileAttributes::empty()).await?;
    session.close(opened.handle).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use russh_sftp::{
        protocol::{Handle, OpenFlags, SftpHandle, Status},
        server::Handler,
    };
    use std::{
        collections::BTreeSet,
        sync::{Arc, Mutex},
        time::Duration,
    };

    /// A server that has only the names of files, and no hard links.
    #[derive(Clone, Default)]
    struct Server {
        names: Arc<Mutex<BTreeSet<String>>>,
        looks_first: bool,
    }

    fn done(id: u32) -> Result<Status, StatusCode> {
        let (error_message, language_tag) = (String::new(), String::new());
        Ok(Status { id, status_code: StatusCode::Ok, error_message, language_tag })
    }

    impl Handler for Server {
        type Error = StatusCode;

        fn unimplemented(&self) -> StatusCode {
            StatusCode::Failure
        }

        async fn open(
            &mut self,
            id: u32,
            name: String,
            _: OpenFlags,
            _: FileAttributes,
        ) -> Result<Handle, StatusCode> {
            self.names.lock().unwrap().insert(name.clone());
            Ok(Handle { id, handle: name.into() })
        }

        async fn close(&mut self, id: u32, _: SftpHandle) -> Result<Status, StatusCode> {
            done(id)
        }

        async fn remove(&mut self, id: u32, name: String) -> Result<Status, StatusCode> {
            self.names.lock().unwrap().remove(&name);
            done(id)
        }

        async fn rename(
            &mut self,
            id: u32,
            old: String,
            new: String,
        ) -> Result<Status, StatusCode> {
            if self.names.lock().unwrap().contains(&new) {
                return Err(StatusCode::Failure);
            }
            if self.looks_first {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            self.names.lock().unwrap().remove(&old);
            self.names.lock().unwrap().insert(new);
            done(id)
        }
    }

    async fn connect(server: Server) -> RawSftpSession {
        let (near, far) = tokio::io::duplex(1 << 16);
        russh_sftp::server::run(far, server).await;
        let session = RawSftpSession::new(near);
        session.init().await.unwrap();
        session
    }

    /// The runtime has one thread, so a rename that does not sleep is atomic.
    #[tokio::test]
    async fn rename_that_looks_first_and_missing_hard_links_are_faults() {
        for (looks_first, can_link, fault) in
            [(false, false, None), (true, false, Some(TWO_WINNERS)), (false, true, Some(NO_LINKS))]
        {
            let server = Server { looks_first, ..Server::default() };
            let (a, b) = (connect(server.clone()).await, connect(server.clone()).await);
            assert_eq!(find_fault([&a, &b], can_link, "/tmp/x").await.unwrap(), fault);
            assert!(server.names.lock().unwrap().is_empty(), "the test files are removed");
        }
    }
}
