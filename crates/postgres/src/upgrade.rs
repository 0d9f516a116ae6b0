//! Converts a data directory to a new major version with `pg_upgrade --link` (ADR 68).
//!
//! The new data directory is built in a work directory alongside the old one, and shares the
//! files of tables and indexes with it. Nothing writes to those files before [`Upgrade::install`],
//! so [`Upgrade::undo`] can return to the old version.

mod check;
mod install;
mod package;
mod private;
mod rehearsal;
mod slots;
mod tablespaces;

pub use check::Facts;
pub use package::Package;

use crate::{
    ControlState, Error, Installation, Instance, Result, Settings, command, files,
    replication::timeline::history_file, server::control,
};
use private::Private;
use sempre_model::{Lsn, Timeline};
use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

/// A program fails if it neither reads nor writes for this long. `pg_dump` does neither while it
/// queries a large catalog.
const LIMIT: Duration = Duration::from_secs(3_600);
/// The name of the work directory on each volume.
const WORK: &str = "upgrade";
/// The reason in a history file for the end of an old version's last timeline.
const REASON: &str = "major upgrade";

/// The positions at which major upgrades ended a timeline, according to a history file.
pub fn upgrade_positions(history: &str) -> Vec<Lsn> {
    let lines = history.lines().filter(|line| line.ends_with(REASON));
    lines.filter_map(|line| line.split_whitespace().nth(1)?.parse().ok()).collect()
}

/// The upgrade of one instance.
pub struct Upgrade {
    old: Instance,
    new: Installation,
    work: PathBuf,
}

impl Upgrade {
    /// The upgrade of `old` to the binaries `new`.
    pub fn new(old: &Instance, new: Installation) -> Self {
        let work = sempre_fs_util::beside(&old.layout.data_dir, WORK);
        Self { old: old.clone(), new, work }
    }

    fn data_dir(&self) -> &Path {
        &self.old.layout.data_dir
    }

    fn new_dir(&self) -> PathBuf {
        self.work.join("new")
    }

    fn refuse(&self, why: impl Into<String>) -> Error {
        self.old.cannot("upgrade", why)
    }

    /// Whether the work directory exists.
    pub fn has_work(&self) -> bool {
        self.work.exists()
    }

    /// Stops the programs in the work directory, and removes it.
    pub async fn discard(&self) -> Result<()> {
        self.stop_programs().await?;
        self.discard_tablespaces()?;
        self.wal_work().map_or(Ok(()), |work| files::remove_tree(&work))?;
        files::remove_tree(&self.work)
    }

    async fn stop_programs(&self) -> Result<()> {
        // The kernel shows a process's directory without symbolic links.
        match fs::canonicalize(&self.work) {
            Ok(work) => command::kill_orphans(&work).await,
            Err(_) => Ok(()),
        }
    }

    /// Creates an empty database cluster of the new version that matches the old one.
    pub async fn prepare(&self, facts: &Facts) -> Result<()> {
        self.discard().await?;
        files::private_dir(&self.work)?;
        files::write_atomically(&self.work.join("superuser"), &facts.superuser)?;
        self.init(&self.new, &self.new_dir(), facts).await?;
        self.new_control_file(0).map(drop)
    }

    async fn init(&self, installation: &Installation, dir: &Path, facts: &Facts) -> Result<()> {
        let control = self.old.control_data()?;
        let mut initdb = command::command(&installation.program("initdb"));
        initdb.current_dir(&self.work).arg("-D").arg(dir).args(["--no-sync", "--auth=reject"]);
        initdb.args([
            format!("--username={}", facts.superuser),
            format!("--encoding={}", facts.encoding),
            format!("--lc-collate={}", facts.collate),
            format!("--lc-ctype={}", facts.ctype),
            format!("--wal-segsize={}", control.wal_segment_bytes >> 20),
        ]);
        if control.data_checksums {
            initdb.arg("--data-checksums");
        } else if installation.major >= 18 {
            initdb.arg("--no-data-checksums");
        }
        command::run(initdb, "", LIMIT).await?;
        package::link_own_files(self.data_dir(), dir).map_err(Error::io("copy settings to", dir))
    }

    async fn run_pg_upgrade(&self, old: &Private, new: &Private) -> Result<()> {
        let mut tool = command::command(&self.new.program("pg_upgrade"));
        tool.current_dir(&self.work).args(["--link", "--jobs=4", "-U", &new.superuser]);
        tool.args((self.new.major >= 15).then_some("--no-sync"));
        tool.arg("-b").arg(&self.old.installation.bin_dir).arg("-B").arg(&self.new.bin_dir);
        tool.arg("-d").arg(&old.instance.layout.data_dir).arg("-D").arg(self.new_dir());
        tool.arg("-s").arg(&new.instance.layout.run_dir);
        tool.arg("-o").arg(old.options.join(" ")).arg("-O").arg(new.options.join(" "));
        match command::run(tool, "", LIMIT).await {
            Err(Error::Tool { program, status, output }) => {
                // The files that the message refers to are removed with the work directory.
                let output = output + &reports(&self.new_dir().join("pg_upgrade_output.d"));
                Err(Error::Tool { program, status, output })
            }
            other => other.map(drop),
        }
    }

    /// Converts the stopped primary after [`Self::prepare`], and writes the package for the
    /// standbys. The result has the old system identifier, and continues on `timeline`.
    pub async fn convert(&self, settings: &Settings, timeline: Timeline) -> Result<()> {
        let before = self.old.control_data()?;
        if before.state != ControlState::ShutDown {
            return Err(self.refuse("the server did not shut down cleanly"));
        }
        let (parent, end) = self.old.end_of_wal().await?;
        let old = self.private(&self.old.installation, self.data_dir(), settings).await?;
        let new = self.private(&self.new, &self.new_dir(), settings).await?;
        self.claim_tablespaces()?;
        self.run_pg_upgrade(&old, &new).await?;

        let (file, content) = self.new_control_file(before.system_identifier)?;
        files::write_atomically(&file, &content)?;
        // The new WAL gets the identifier and the timeline. It starts after all existing WAL.
        let mut reset = command::command(&self.new.program("pg_resetwal"));
        reset.current_dir(&self.work).arg("-l").arg(format!("{:08X}{:016X}", timeline.0, 1));
        reset.arg("-D").arg(self.new_dir());
        command::run(reset, "", LIMIT).await?;
        let mut history = String::new();
        let wal = new.instance.wal_dir();
        let ancestors = self.old.timeline_history(parent)?.ancestors;
        for ancestor in ancestors.iter().map(|(ancestor, _)| *ancestor).chain([parent]) {
            // Timeline 1 has no file, and only the parent's is needed.
            let name = history_file(ancestor);
            if let Ok(text) = fs::read_to_string(self.old.wal_dir().join(&name)) {
                files::write_atomically(&wal.join(name), &text)?;
                history = text;
            }
        }
        let history = format!("{history}\n{parent}\t{end}\t{REASON}\n");
        files::write_atomically(&wal.join(history_file(timeline)), history.trim_start())?;
        // This proves the configuration, and records the settings that standbys need.
        let server = new.start().await?;
        self.renew_slots(&new).await?;
        server.stop().await?;
        self.stage_wal()?;
        let (old_dir, new_dir) = (self.data_dir(), self.new_dir());
        sempre_fs_util::run_blocking(|| {
            package::write(old_dir, &new_dir, &self.work, before.checkpoint_lsn)?;
            package::sync(&new_dir)
        })
        .map_err(Error::io("complete", &new_dir))
    }

    /// The path of the new control file, and its content with this system identifier.
    fn new_control_file(&self, identifier: u64) -> Result<(PathBuf, Vec<u8>)> {
        let file = self.new_dir().join("global/pg_control");
        let content = fs::read(&file).map_err(Error::io("read", &file))?;
        let unknown = || self.refuse("the new version's control file has an unknown format");
        Ok((file, control::with_system_identifier(content, identifier).ok_or_else(unknown)?))
    }

    /// Reads a part of the package of [`Self::convert`]. The part after its end is empty.
    pub fn read_package(&self, offset: u64) -> Result<Vec<u8>> {
        package::read(&self.work, offset).map_err(Error::io("read the package in", &self.work))
    }

    /// Begins to receive the primary's package on a standby.
    pub async fn receive_package(&self) -> Result<Package> {
        self.discard().await?;
        files::private_dir(&self.work)?;
        Package::create(&self.work).map_err(Error::io("write the package in", &self.work))
    }

    /// Builds the new data directory of a stopped standby from the package and its own files.
    pub fn unpack(&self, package: Package) -> Result<()> {
        let (control, new_dir) = (self.old.control_data()?, self.new_dir());
        let end = package.old_checkpoint().map_err(Error::io("read the package in", &self.work))?;
        if control.state != ControlState::ShutDownInRecovery || control.checkpoint_lsn != end {
            return Err(self.refuse(format!(
                "the standby stopped at {}, and the primary at {end}",
                control.checkpoint_lsn
            )));
        }
        self.claim_tablespaces()?;
        sempre_fs_util::run_blocking(|| {
            package.unpack(self.data_dir(), &new_dir)?;
            fs::write(new_dir.join("standby.signal"), "")?;
            package::sync(&new_dir)
        })
        .map_err(Error::io("build", &new_dir))?;
        self.stage_wal()
    }

    /// Makes the old data directory usable again. It can be repeated after an interruption.
    pub async fn undo(&self) -> Result<()> {
        self.stop_programs().await?;
        self.old.stop_unmanaged().await?;
        // `pg_upgrade` renames the control file before it links the first file.
        let control = self.data_dir().join("global/pg_control");
        let disabled = control.with_added_extension("old");
        if !control.exists() && disabled.exists() {
            fs::rename(&disabled, &control).map_err(Error::io("move", &disabled))?;
            files::sync_parent(&control)?;
        }
        Ok(())
    }
}

/// The first lines of the reports of a failed `pg_upgrade`, and the errors in its logs.
fn reports(dir: &Path) -> String {
    const LINES_MAX: usize = 8;
    let report = |path: PathBuf| {
        let is_report = path.extension().is_some_and(|extension| extension == "txt");
        let text = fs::read_to_string(&path).unwrap_or_default();
        let lines =
            text.lines().filter(|l| is_report || l.contains("error:") || l.contains("FATAL:"));
        lines.take(LINES_MAX).fold(reports(&path), |all, line| all + "\n" + line)
    };
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| report(entry.path())).collect()
}
