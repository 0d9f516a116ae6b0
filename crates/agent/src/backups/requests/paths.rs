//! Checks the paths of a new file set or image on the member that has them.

use super::BackupRequestHandler;
use sempre_model::MemberId;
use serde_json::json;
use std::{
    fs::{self, File},
    io::ErrorKind,
    path::{Path, PathBuf},
    time::Duration,
};

/// The peer call that runs [`check_paths`].
pub(crate) const CHECK_PATHS: &str = "backup/check-paths";
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The warnings about paths that may work later, or the reason why one never will.
type Checked = Result<Vec<String>, String>;

impl BackupRequestHandler {
    pub(super) async fn check_paths_on(
        &self,
        member: &MemberId,
        paths: Vec<PathBuf>,
        is_image: bool,
    ) -> Checked {
        if *member == self.access.me {
            return check_paths(&self.host, (paths, is_image)).await;
        }
        let body = json!([paths, is_image]).to_string().into();
        let answer = self.host.peers.call(member, CHECK_PATHS, body, CALL_TIMEOUT).await.ok();
        answer.and_then(|answer| serde_json::from_slice(&answer).ok()).unwrap_or_else(|| {
            Ok(vec![format!("the paths were not checked on {member}: it does not answer")])
        })
    }
}

/// Checks paths on this member.
pub(crate) async fn check_paths(
    host: &sempre_engine::Host,
    (mut paths, is_image): (Vec<PathBuf>, bool),
) -> Checked {
    let listed = &host.config.files;
    let is_root = |path: &PathBuf| path == Path::new("/");
    if !is_image && paths.iter().any(is_root) && !listed.iter().any(|it| is_root(&it.path)) {
        return Err(sempre_backup_jobs::files::SYSTEM_NEEDS_TABLE.into());
    }
    // Releases without `[[files]]` accepted a path that the member cannot read yet.
    let is_strict = !listed.is_empty() || !host.record().engine().has_database();
    let is_served = |path: &PathBuf| {
        let is_missing = path.try_exists().is_ok_and(|exists| !exists);
        listed.iter().any(|it| path.starts_with(&it.path) && (it.before.is_some() || !is_missing))
    };
    paths.retain(|path| is_image || !is_served(path));
    let all = move || {
        paths.iter().filter_map(|path| one(path, is_image, is_strict).transpose()).collect()
    };
    tokio::task::spawn_blocking(all).await.map_err(|error| error.to_string())?
}

fn one(path: &Path, is_image: bool, is_strict: bool) -> Result<Option<String>, String> {
    let (shown, found) = (path.display(), fs::metadata(path));
    let is_pattern = path.to_string_lossy().contains(['*', '?']);
    let opened = match found {
        Err(error) if error.kind() == ErrorKind::NotFound && is_pattern => {
            return Err(format!(
                "{shown} does not exist, and a path is not a pattern; name each path"
            ));
        }
        Ok(found) if is_image && found.is_dir() => {
            return Err(format!(
                "{shown} is a directory; add it with `sempre backup files add NAME --member MEMBER --path DIR`"
            ));
        }
        Ok(found) if found.is_dir() || found.is_file() => File::open(path),
        // The device helper opens a device.
        Ok(_) => return Ok(None),
        Err(error) => Err(error),
    };
    match opened {
        Ok(file) if is_image => {
            let checked = sempre_backup_jobs::images::check_container(path, file);
            checked.map(|()| None).map_err(|error| error.to_string())
        }
        Ok(_) => Ok(None),
        // The same helper may open a file that the member cannot read.
        Err(error) if is_image && error.kind() == ErrorKind::PermissionDenied => Ok(None),
        Err(error) if is_strict && error.kind() == ErrorKind::PermissionDenied => Err(format!(
            "the member's user cannot read {shown}, and no `[[files]]` table of its config file lists it; add one, and restart the agent"
        )),
        Err(error) => {
            Ok(Some(format!("backups will fail until the member can read {shown}: {error}")))
        }
    }
}
