//! Tests of log rotation while the server runs.

use crate::servers::{Server, mysql, temp_dir};
use nix::sys::signal::Signal;
use sempre_fs_util::rotate_log;
use sempre_mysql::{Flavour, Installation};
use std::fs;

async fn logs_on(installation: &Installation) {
    let root = temp_dir();
    let mut server = Server::place(root.path(), "a", 1).of(installation).begin().await;
    let log = server.instance.layout.log_file.clone();
    let said = fs::metadata(&log).unwrap().len();
    let older = rotate_log(&log, said - 1).unwrap().expect("the log is not empty");
    assert!(fs::read_to_string(older).unwrap().contains("ready for connections"));

    server.end(Signal::SIGTERM);
    let text = fs::read_to_string(&log).unwrap();
    assert!(text.contains("Shutdown complete"), "{text}");
    assert!(!text.contains('\0'), "the log has a hole");
}

#[tokio::test]
async fn mariadb_log_is_rotated_while_the_server_runs() {
    logs_on(&Installation::find(Flavour::Mariadb, None).unwrap()).await;
}

mod full {
    use super::*;

    #[tokio::test]
    #[ignore = "needs MySQL"]
    async fn mysql_log_is_rotated_while_the_server_runs() {
        let installation = mysql();
        logs_on(&installation).await;
    }
}
