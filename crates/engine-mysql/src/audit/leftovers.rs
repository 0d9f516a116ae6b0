//! Warns of files that neither the server nor the agent removes.

use sempre_model::{Condition, MemberId, Warning};
use sempre_mysql::Layout;
use std::{fs, path::Path, time::Duration};
use tokio::{task::JoinSet, time::sleep};

/// Less than this is not reported.
const REPORTED_BYTES: u64 = 1 << 30;
/// The pause between two searches.
const PAUSE: Duration = Duration::from_secs(60);

/// Searches in a task, because the disk may be slow.
#[derive(Default)]
pub(crate) struct LeftoverAuditor {
    search: JoinSet<Vec<Warning>>,
    warnings: Option<Vec<Warning>>,
}

impl LeftoverAuditor {
    /// The warnings of the last search.
    pub(crate) fn audit(&mut self, me: &MemberId, layout: &Layout) -> Vec<Warning> {
        if let Some(found) = self.search.try_join_next() {
            self.warnings = Some(found.unwrap_or_default());
        }
        if self.search.is_empty() {
            let (me, layout) = (me.clone(), layout.clone());
            let pause = self.warnings.as_ref().map_or(Duration::ZERO, |_| PAUSE);
            self.search.spawn(async move {
                sleep(pause).await;
                let search = move || Vec::from_iter(foreign_logs(&me, &layout.data_dir));
                tokio::task::spawn_blocking(search).await.unwrap_or_default()
            });
        }
        self.warnings.clone().unwrap_or_default()
    }
}

/// The binary logs and relay logs that an adopted server wrote under other names.
fn foreign_logs(me: &MemberId, data_dir: &Path) -> Option<Warning> {
    let log = |entry: fs::DirEntry| {
        let name = entry.file_name().into_string().ok()?;
        let (base, number) = name.rsplit_once('.')?;
        let is_log = number.len() >= 6 && number.bytes().all(|byte| byte.is_ascii_digit());
        let is_own = ["binlog", "relay", "gcache.page", "aria_log"].contains(&base)
            || base.starts_with("relay-group_replication");
        (is_log && !is_own).then(|| Some((base.to_owned(), entry.metadata().ok()?.len())))?
    };
    let logs: Vec<_> = fs::read_dir(data_dir).ok()?.flatten().filter_map(log).collect();
    let (bytes, (example, _)) =
        (logs.iter().map(|(_, bytes)| bytes).sum::<u64>(), logs.iter().max()?);
    (bytes >= REPORTED_BYTES).then(|| {
        Condition::OldLogsKept.of(me).warning(
            format!("{me} keeps {} MB of logs from before its adoption", bytes >> 20),
            "the server writes its binary logs and relay logs under other names now, so these never expire",
            format!("Delete {}.* and similar files when no backup needs them.", data_dir.join(example).display()),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_logs_with_other_names_are_reported() {
        let (dir, me) = (tempfile::tempdir().unwrap(), MemberId::new("a").unwrap());
        let add = |name| {
            fs::File::create(dir.path().join(name)).unwrap().set_len(REPORTED_BYTES).unwrap()
        };
        ["binlog.000007", "relay.000002", "gcache.page.000001", "aria_log.00000001", "ibdata1"]
            .into_iter()
            .for_each(add);
        assert!(foreign_logs(&me, dir.path()).is_none());
        add("mysql-bin.000003");
        assert!(format!("{:?}", foreign_logs(&me, dir.path())).contains("mysql-bin.*"));
    }
}
