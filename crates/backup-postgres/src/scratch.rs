//! The private server of a restore drill.

use crate::{
    Restore,
    replay::{Mode, Replay},
    work::Work,
};
use async_trait::async_trait;
use sempre_backup::Progress;
use sempre_backup_jobs::{Recovered, Result, ScratchServer};
use sempre_postgres::{ADMIN_ROLE, admin_options, clean_environment};
use std::{path::PathBuf, process::Output, sync::Arc};
use tokio::process::Command;

/// The exit status of `pg_amcheck` if it has checked everything, and some checks have failed.
const CHECKS_FAILED: i32 = 2;
/// The number of unchecked indexes that a result names.
const NAMED_MAX: usize = 10;

struct Scratch {
    server: Replay,
    /// Declared after the server, so that it is removed only once the server has exited.
    _work: Work,
}

impl Restore<'_> {
    /// Runs the restore, then starts a private server on the result and waits until it is ready.
    pub async fn start_scratch(
        &self,
        progress: Arc<Progress>,
    ) -> Result<(Recovered, Box<dyn ScratchServer>)> {
        let recovered = self.run(progress).await?;
        let work = Work::make(self.target)?;
        let server = Replay::open(self.installation, self.target, &work, Mode::Promote).await?;
        Ok((recovered, Box::new(Scratch { server, _work: work })))
    }
}

#[async_trait]
impl ScratchServer for Scratch {
    fn consistency_check(&self) -> Option<(String, Command)> {
        let installation = &self.server.instance.installation;
        let amcheck = Some(installation.program("pg_amcheck")).filter(|path| path.exists())?;
        let mut command = Command::new(amcheck);
        clean_environment(command.as_std_mut());
        // An event trigger may forbid the creation of the extension.
        let options = admin_options(installation.major)
            + " -c default_transaction_read_only=off -c session_replication_role=replica";
        command.env("PGOPTIONS", options);
        command.args(["--all", "--install-missing", "--heapallindexed", "--jobs=2"]);
        Some(("pg_amcheck --all --heapallindexed".to_owned(), command))
    }

    fn unchecked(&self, output: &Output) -> Option<String> {
        let report = String::from_utf8_lossy(&output.stdout);
        unresolved_indexes(&report).filter(|_| output.status.code() == Some(CHECKS_FAILED))
    }

    fn set_environment(&self, command: &mut Command) {
        let instance = &self.server.instance;
        // These would direct the check to another server than the restored one.
        command.env_remove("PGHOSTADDR").env_remove("PGSERVICE");
        command.env("PGHOST", &instance.layout.run_dir).env("PGPORT", instance.port.to_string());
        command.env("PGUSER", ADMIN_ROLE).env("PGDATABASE", "postgres");
    }

    fn socket(&self) -> PathBuf {
        let instance = &self.server.instance;
        instance.layout.run_dir.join(format!(".s.PGSQL.{}", instance.port))
    }

    fn administrator(&self) -> (Option<String>, Option<String>) {
        (Some(ADMIN_ROLE.to_owned()), None)
    }

    async fn stop(self: Box<Self>) -> Result<()> {
        Ok(self.server.stop().await?)
    }
}

/// `pg_amcheck` empties the search path, so it cannot evaluate an index function whose body omits a
/// schema. Names those indexes, if the report has no other finding.
fn unresolved_indexes(report: &str) -> Option<String> {
    // A finding is a heading with indented lines.
    let (findings, mut names) = (report.replace("\n    ", "\0"), Vec::new());
    for finding in findings.lines() {
        let (name, error) = finding.strip_prefix("btree index \"")?.split_once("\":\0ERROR:")?;
        let (message, details) = error.split_once('\0')?;
        (message.contains("does not exist") && details.contains("\0QUERY:")).then_some(())?;
        names.push(name);
    }
    let first = names.chunks(NAMED_MAX).next()?.join(", ");
    let more = if names.len() > NAMED_MAX { " and others" } else { "" };
    Some(format!("the indexes whose functions need a search path ({first}{more})"))
}

#[cfg(test)]
mod tests {
    use super::unresolved_indexes;

    #[test]
    fn unresolved_function_hides_no_other_finding() {
        let unresolved = "btree index \"d.s.i\":\n    ERROR:  function f(integer) does not exist\n    LINE 1: f(n)\n    QUERY:  f(n)\n";
        assert!(unresolved_indexes(unresolved).unwrap().ends_with("(d.s.i)"));
        assert_eq!(unresolved_indexes(""), None);
        for other in [
            "btree index \"d.s.j\":\n    ERROR:  item order invariant violated\n    DETAIL:  x\n",
            "heap table \"d.s.t\", block 0, offset 1:\n    xmin is invalid\n",
        ] {
            assert_eq!(unresolved_indexes(&format!("{unresolved}{other}")), None);
        }
    }
}
