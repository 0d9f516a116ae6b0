//! Point-in-time recovery: restores a base backup, replays the binary log up to the target, and
//! shuts down cleanly. A plain server can start on the result, and a member can adopt it.

use crate::{
    omissions::{Uncopied, keys_note},
    options::{self, Description, OPTION_FILE},
    private::{Keys, LOG, PrivateServer, Work, process_error},
    relocate::relocate,
    replay,
    server::{flavour_of, query},
    state::State,
    unreplayed::{Incomplete, Unreplayed},
};
use sempre_backup::{Progress, Restored, check_target};
use sempre_backup_jobs::{Error, Recovered, RestoreRequest, Result, show_time};
use sempre_backup_log::Plan;
use sempre_model::backup::TargetPoint;
use sempre_mysql::{Flavour, Installation, Process, server_on};
use std::{fs, sync::Arc, time::Instant};

/// The file with the options that the restored data need.
const OPTIONS: &str = "restored.cnf";
/// The options without which a server does not start or does not find tables, with their defaults.
const ESSENTIAL: [(&str, &str); 3] = [
    ("innodb_page_size", "16384"),
    ("innodb_data_file_path", "ibdata1:12M:autoextend"),
    ("lower_case_table_names", "0"),
];
/// The prefixes of the files that `mariadb-backup` and the private server leave behind.
const LEFTOVERS: [&str; 4] =
    ["xtrabackup_", "mariadb_backup_", "backup-my.cnf", "multi-master.info"];
const DISABLED_EVENTS: &str =
    "SELECT COUNT(*) FROM information_schema.EVENTS WHERE STATUS LIKE '%SIDE_DISABLED'";

/// A restore whose backup and end are chosen.
pub(crate) struct Restore<'a> {
    pub request: &'a RestoreRequest<'a>,
    pub plan: Plan,
    pub installation: Installation,
    pub description: Description,
    pub keys: Keys,
    /// Known after the replay.
    pub incomplete: Incomplete,
}

/// The binaries for a request.
pub(crate) fn installation(request: &RestoreRequest<'_>) -> Result<Installation> {
    let flavour = flavour_of(request.repository.identity().engine);
    Installation::find(flavour, request.bin_dir).map_err(Error::engine)
}

impl<'a> Restore<'a> {
    /// Chooses the backup and verifies the log, or refuses. It writes nothing.
    pub async fn plan(request: &'a RestoreRequest<'a>) -> Result<Self> {
        let installation = installation(request)?;
        let mut plan = Plan::to(request.repository, &request.moment).await?;
        let (flavour, version) = (installation.flavour, plan.backup.version_num);
        let ((major, minor), needed) =
            (installation.release, (version / 10_000, version / 100 % 100));
        // MySQL upgrades the files of an older release. MariaDB cannot prepare them.
        if (major, minor) < needed || (major, minor) > needed && flavour == Flavour::Mariadb {
            return Err(Error::Refused(format!(
                "backup {} is of {} {}.{}, but the installed version is {major}.{minor}. Name the \
                 directory of that version's programs with --bin-dir",
                plan.backup.id,
                flavour.name(),
                needed.0,
                needed.1
            )));
        }
        if let (TargetPoint::Time(target), Some(next)) = (&request.moment.goal, &plan.excluded)
            && flavour == Flavour::Mariadb
            && next.unix_ms / 1000 == target / 1000
        {
            plan.notes.push(format!(
                "MariaDB logs whole seconds, so the commits in the second of the target ({}) are \
                 left out, from {} on; --to-gtid selects an exact transaction",
                show_time(*target),
                next.id
            ));
        }
        let description = serde_json::from_value(plan.label.engine.clone())?;
        let (keys, incomplete) = (Keys::Copied, Incomplete::default());
        Ok(Self { request, plan, installation, description, keys, incomplete })
    }

    /// The same restore, for the data of this host's member.
    pub fn of_member(self) -> Self {
        Self { keys: Keys::Installed, ..self }
    }

    /// Runs the restore. After an error, the target is useful only for another attempt with
    /// `delta`, unless the error names the tables that are incomplete.
    pub async fn run(mut self, progress: Arc<Progress>) -> Result<Recovered> {
        let began = Instant::now();
        let files = self.files(progress).await?;
        let (files_took, began) = (began.elapsed(), Instant::now());
        let server = self.recover().await?;
        self.finish(server).await?;
        Ok(self.plan.recovered(files, files_took, began.elapsed()))
    }

    /// Writes the backup's files to the target.
    pub async fn files(&self, progress: Arc<Progress>) -> Result<Restored> {
        let RestoreRequest { repository, target, options, .. } = self.request;
        check_target(target, options.delta)?;
        if let Ok(Some(process)) = server_on(target) {
            return Err(Error::Refused(format!(
                "a server (process {process}) is running in {}: stop it first",
                target.display()
            )));
        }
        Ok(repository.restore_files(&self.plan.backup, target, options.clone(), progress).await?)
    }

    /// Recovers the backup's files, which are in the target, and replays the log. Returns the
    /// running server.
    pub async fn recover(&mut self) -> Result<PrivateServer> {
        if self.installation.flavour == Flavour::Mariadb {
            self.prepare().await?;
        }
        let (target, options) = (self.request.target, &self.description.options);
        let mut server =
            PrivateServer::start(&self.installation, target, options, self.keys).await?;
        let is_mariadb = self.installation.flavour == Flavour::Mariadb;
        let is_locked = is_mariadb && !relocate(&mut server.session).await?.is_empty();
        let uncopied = Uncopied::read(&mut server.session).await?;
        uncopied.tolerate(&mut server.session).await?;
        self.plan.notes.extend(uncopied.note(self.installation.flavour));
        let backup = State::parse(&self.description.state)?;
        let dir = replay::RelayDir { path: &server.work.path, is_private: true };
        let mut unreplayed = Unreplayed::new(&server.work.path.join(LOG), &backup);
        let (session, log) = (&mut server.session, self.plan.replay());
        let replayed = async {
            replay::apply(session, dir, log, &backup, Some(&mut unreplayed)).await?;
            self.plan.inexact_note = unreplayed.definitions.note();
            self.plan.notes.extend(self.plan.inexact_note.clone());
            unreplayed.conclude(session, (&backup, self.plan.replay()), &uncopied.0).await
        };
        self.incomplete = replayed.await.map_err(|error| server.explain(error).in_replay())?;
        let (now, end) = (replay::applied(&mut server.session).await?, self.end()?);
        if now.set != end.set || now.last() != end.last() {
            return Err(Error::Refused(format!(
                "the restored server is at `{now}` instead of `{end}`. Run `sempre backup verify`"
            )));
        }
        if is_locked {
            for table in relocate(&mut server.session).await? {
                self.plan.notes.push(format!(
                    "{table} had a DATA DIRECTORY, and an XA transaction has locked it; once that \
                     has ended, run `ALTER TABLE ... FORCE, ALGORITHM = COPY` on a server with \
                     --skip-symbolic-links, before any other change of its definition"
                ));
            }
        }
        Ok(server)
    }

    fn end(&self) -> Result<State> {
        State::parse(&self.plan.end.state)
    }

    /// Applies the redo log that `mariadb-backup` copied.
    async fn prepare(&self) -> Result<()> {
        let target = self.request.target;
        let target = &std::path::absolute(target).map_err(Error::io("resolve", target))?;
        let work = Work::make(target)?;
        let mut command = self.installation.command("mariadb-backup").map_err(Error::engine)?;
        command
            .arg(format!("--defaults-file={}", target.join("backup-my.cnf").display()))
            .arg("--prepare")
            .args(sempre_mysql::prepare_options(target))
            .arg(format!("--tmpdir=./{}/tmp", work.name))
            .arg(format!("--target-dir={}", target.display()))
            .current_dir(target);
        let tool = Process::quiet("mariadb-backup", command, &work.path.join("prepare.log"));
        tool.map_err(process_error)?.wait().await.map_err(process_error)
    }

    /// Shuts the server down, and makes the target a durable data directory. It then fails if tables
    /// are incomplete.
    pub async fn finish(&mut self, mut server: PrivateServer) -> Result<()> {
        self.add_notes(&mut server).await?;
        server.stop().await?;
        let target = self.request.target;
        let keyring = target.join(crate::keyring::COPY);
        if keyring.exists() {
            self.plan.notes.push(format!(
                "the replay has created a master key, so a server on these data needs the keyring \
                 {}; it also has the other keys, so move it out of the data directory",
                keyring.display()
            ));
        }
        let write = |name: &str, text: &str| {
            fs::write(target.join(name), text).map_err(Error::io("write", target.join(name)))
        };
        for entry in fs::read_dir(target).map_err(Error::io("list", target))?.flatten() {
            let (name, path) = (entry.file_name(), entry.path());
            let is_leftover = LEFTOVERS.iter().any(|it| name.to_string_lossy().starts_with(it));
            if is_leftover && path.is_file() {
                fs::remove_file(&path).map_err(Error::io("remove", &path))?;
            }
        }
        if self.installation.flavour == Flavour::Mariadb {
            // A server with `log_bin = binlog` continues at this GTID state.
            let gtids = self.end()?.to_string();
            let lines = gtids.split_terminator(',').map(|gtid| format!("{gtid}\n"));
            write("binlog.state", &lines.collect::<String>())?;
            write("binlog.index", "")?;
        }
        write(OPTIONS, &options::render("mysqld", &self.description.options))?;
        let saved = self.plan.configuration.as_ref().and_then(|it| it.files.get(OPTION_FILE));
        if let Some(text) = saved {
            write(&format!("{OPTION_FILE}.from-backup"), text)?;
        }
        sempre_fs_util::sync_file_system(target).map_err(Error::io("sync", target))?;
        self.incomplete.expect_none()
    }

    async fn add_notes(&mut self, server: &mut PrivateServer) -> Result<()> {
        let (notes, options) = (&mut self.plan.notes, &self.description.options);
        let differs = |(name, usual): &(&str, &str)| options.get(*name).is_some_and(|v| v != usual);
        let names: Vec<_> = ESSENTIAL.into_iter().filter(differs).map(|(name, _)| name).collect();
        if !names.is_empty() {
            notes.push(format!(
                "the data need the server's {}; start a server on them with --defaults-file={} as its first option",
                names.join(" and "),
                self.request.target.join(OPTIONS).display()
            ));
        }
        notes.extend(keys_note(&mut server.session, options).await?);
        let prepared = query(&mut server.session, "XA RECOVER").await?.rows.len();
        if prepared > 0 {
            notes.push(format!(
                "XA transactions that were prepared at the target are still open: {prepared}; `XA RECOVER` lists them"
            ));
        }
        let disabled = query(&mut server.session, DISABLED_EVENTS).await?;
        if disabled.value() != "0" {
            notes.push(format!(
                "scheduled events are disabled in the copy, as on a standby: {}",
                disabled.value()
            ));
        }
        Ok(())
    }
}
