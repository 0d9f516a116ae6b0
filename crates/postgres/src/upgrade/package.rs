//! The package from which a standby builds its new data directory, as `rsync --hard-links` does in
//! PostgreSQL's manual. It has the files that `pg_upgrade` wrote, and names those that it linked.
//!
//! The package is a line of JSON, followed by the contents of the copied files.

use crate::server::external_dirs::is_of;
use sempre_fs_util::create_private_dir;
use sempre_model::Lsn;
use serde::{Deserialize, Serialize};
use std::{
    collections::HashMap,
    fs::{self, File, Metadata, OpenOptions},
    io::{self, BufRead, BufReader, ErrorKind, Read, Seek, SeekFrom, Write},
    os::unix::fs::{MetadataExt, OpenOptionsExt, symlink},
    path::{Path, PathBuf},
};

const NAME: &str = "package";
const TABLESPACES: &str = "pg_tblspc";
/// The size of one part. It is small enough not to delay heartbeats.
const PART_BYTES: u64 = 1 << 20;
/// The files that are synced concurrently, so that they share the file system's commits.
const SYNC_THREADS: usize = 16;

#[derive(Default, Serialize, Deserialize)]
struct Manifest {
    /// The shutdown checkpoint of the old primary.
    old_checkpoint: Lsn,
    directories: Vec<PathBuf>,
    /// Each new path with its size.
    copies: Vec<(PathBuf, u64)>,
    /// Each new path with its old one.
    links: Vec<(PathBuf, PathBuf)>,
}

/// Whether a top-level entry of a data directory is the server's, and not the administrator's.
pub(super) fn is_servers(name: &str) -> bool {
    const PREFIXES: [&str; 5] =
        ["postmaster.", "backup_label", "backup_manifest", "tablespace_map", "sempre.probe"];
    const NAMES: &str = "base global PG_VERSION current_logfiles lost+found pg_commit_ts \
        pg_dynshmem pg_logical pg_multixact pg_notify pg_replslot pg_serial pg_snapshots pg_stat \
        pg_stat_tmp pg_subtrans pg_tblspc pg_twophase pg_upgrade_output.d pg_wal pg_xact";
    NAMES.split(' ').any(|known| known == name)
        || PREFIXES.iter().any(|prefix| name.starts_with(prefix))
        || name.ends_with(".signal")
}

/// The entries below `root` with these top-level names, each directory before its contents. They
/// include the directories of its major version in its tablespaces.
fn walk(root: &Path, wanted: fn(&str) -> bool) -> io::Result<Vec<(PathBuf, Metadata)>> {
    let (mut found, mut open) = (Vec::new(), vec![PathBuf::new()]);
    let major = fs::read_to_string(root.join("PG_VERSION")).unwrap_or_default();
    let major = major.trim().parse().unwrap_or(0);
    while let Some(dir) = open.pop() {
        let is_tablespace = dir.parent() == Some(Path::new(TABLESPACES));
        for entry in fs::read_dir(root.join(&dir))? {
            let entry = entry?;
            if dir.as_os_str().is_empty() && !wanted(&entry.file_name().to_string_lossy())
                || is_tablespace && !is_of(&entry.file_name(), major)
            {
                continue;
            }
            let path = dir.join(entry.file_name());
            let metadata = match dir == Path::new(TABLESPACES) {
                true => fs::metadata(entry.path())?,
                false => entry.metadata()?,
            };
            open.extend(metadata.is_dir().then(|| path.clone()));
            found.push((path, metadata));
        }
    }
    Ok(found)
}

/// Lets a private server in `new` read the administrator's files of `old`, such as certificates.
pub(super) fn link_own_files(old: &Path, new: &Path) -> io::Result<()> {
    for entry in fs::read_dir(old)? {
        let (name, from) = entry.map(|entry| (entry.file_name(), entry.path()))?;
        let (text, to) = (name.to_string_lossy(), new.join(&name));
        if is_servers(&text) || text.starts_with(".sempre-") {
            continue;
        }
        if to.exists() {
            fs::remove_file(&to)?;
        }
        symlink(from, to)?;
    }
    Ok(())
}

/// Copies a directory durably.
pub(super) fn copy(from: &Path, to: &Path) -> io::Result<()> {
    create_private_dir(to)?;
    for (path, metadata) in walk(from, |_| true)? {
        match metadata.is_dir() {
            true => create_private_dir(&to.join(path))?,
            false => drop(fs::copy(from.join(&path), to.join(path))?),
        }
    }
    sync(to)
}

/// Writes the package that describes `new`.
pub(super) fn write(old: &Path, new: &Path, work: &Path, old_checkpoint: Lsn) -> io::Result<()> {
    let identity = |file: &Metadata| (file.dev(), file.ino());
    let old_files = walk(old, |name| ["base", TABLESPACES].contains(&name))?.into_iter();
    let old_files: HashMap<_, _> =
        old_files.map(|(path, found)| (identity(&found), path)).collect();
    let mut manifest = Manifest { old_checkpoint, ..Manifest::default() };
    for (path, metadata) in walk(new, is_servers)? {
        match old_files.get(&identity(&metadata)) {
            // A standby synchronizes the slots that it needs.
            _ if path.parent().is_some_and(|dir| dir.starts_with("pg_replslot")) => {}
            _ if metadata.is_dir() => manifest.directories.push(path),
            Some(old) => manifest.links.push((path, old.clone())),
            None => manifest.copies.push((path, metadata.len())),
        }
    }
    let mut package = File::create(work.join(NAME))?;
    package.write_all((serde_json::to_string(&manifest)? + "\n").as_bytes())?;
    for (path, _) in &manifest.copies {
        io::copy(&mut File::open(new.join(path))?, &mut package)?;
    }
    Ok(())
}

pub(super) fn read(work: &Path, offset: u64) -> io::Result<Vec<u8>> {
    let (mut package, mut part) = (File::open(work.join(NAME))?, Vec::new());
    package.seek(SeekFrom::Start(offset))?;
    package.take(PART_BYTES).read_to_end(&mut part)?;
    Ok(part)
}

/// Makes a new data directory durable.
pub(super) fn sync(dir: &Path) -> io::Result<()> {
    let entries = walk(dir, |_| true)?.into_iter().filter(|(_, m)| m.is_dir() || m.is_file());
    let mut paths: Vec<_> = entries.map(|(path, _)| dir.join(path)).collect();
    paths.extend(dir.ancestors().take(3).map(Path::to_owned));
    let sync = |paths: &[PathBuf]| paths.iter().try_for_each(|path| File::open(path)?.sync_all());
    std::thread::scope(|scope| {
        let shares = paths.chunks(paths.len().div_ceil(SYNC_THREADS));
        let threads: Vec<_> = shares.map(|share| scope.spawn(move || sync(share))).collect();
        let panicked = |_| Err(io::Error::other("a thread panicked"));
        threads.into_iter().try_for_each(|thread| thread.join().unwrap_or_else(panicked))
    })
}

/// A standby's copy of the package.
pub struct Package(PathBuf, File);

impl Package {
    pub(super) fn create(work: &Path) -> io::Result<Self> {
        Ok(Self(work.join(NAME), File::create(work.join(NAME))?))
    }

    /// Appends the next part.
    pub fn append(&mut self, part: &[u8]) -> io::Result<()> {
        self.1.write_all(part)
    }

    fn open(&self) -> io::Result<(Manifest, impl Read)> {
        let (mut reader, mut line) = (BufReader::new(File::open(&self.0)?), String::new());
        reader.read_line(&mut line)?;
        Ok((serde_json::from_str(&line)?, reader))
    }

    /// The position of the old primary's shutdown checkpoint, which the standby must replay.
    pub fn old_checkpoint(&self) -> io::Result<Lsn> {
        Ok(self.open()?.0.old_checkpoint)
    }

    pub(super) fn unpack(&self, old: &Path, new: &Path) -> io::Result<()> {
        let (manifest, mut contents) = self.open()?;
        // A tablespace keeps its OID, and this member may have it at another place than the primary.
        create_private_dir(&new.join(TABLESPACES))?;
        for link in fs::read_dir(old.join(TABLESPACES))? {
            let link = link?;
            let location = old.join(TABLESPACES).join(fs::read_link(link.path())?);
            symlink(location, new.join(TABLESPACES).join(link.file_name()))?;
        }
        manifest.directories.iter().try_for_each(|path| create_private_dir(&new.join(path)))?;
        for (path, bytes) in manifest.copies {
            let mut options = OpenOptions::new();
            let mut file = options.write(true).create_new(true).mode(0o600).open(new.join(path))?;
            if io::copy(&mut contents.by_ref().take(bytes), &mut file)? != bytes {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }
        for (path, from) in manifest.links {
            let from = old.join(from);
            match fs::hard_link(&from, new.join(path)) {
                Err(error) if error.kind() == ErrorKind::NotFound && may_lack(&from) => {}
                Err(error) => return Err(io::Error::other(format!("{}: {error}", from.display()))),
                Ok(()) => {}
            }
        }
        Ok(())
    }
}

/// Whether a standby can lack a file that the primary has. Free space maps, empty visibility maps
/// and the contents of unlogged tables are not replicated.
fn may_lack(file: &Path) -> bool {
    let name = file.file_stem().unwrap_or_default().to_string_lossy();
    name.contains('_') || file.with_file_name(format!("{name}_init")).exists()
}

#[cfg(test)]
mod tests {
    #[test]
    fn manifest_of_each_release_keeps_every_field() {
        sempre_test_support::released::assert_state_file::<super::Manifest>(
            "f1aa77d5",
            "upgrade-package",
        );
    }
}
