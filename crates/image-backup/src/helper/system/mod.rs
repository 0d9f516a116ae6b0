//! The backup of a whole system: every local file system, from a snapshot where that is possible.

mod scope;
mod snapshot;

use super::{HelperSettings, confined::Confined, journal::Journal, session::with_parts};
use crate::{Error, Result, mounts};
use scope::{Reason, Scope};
use sempre_bare_metal::{FileSystem, System, image};
use sempre_file_backup::access::{Inspected, Names, Report};
use sempre_fs_util::{
    LOST_AND_FOUND,
    mounts::{Mount, unescape},
};
use sempre_member::Inherited;
use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

/// The inode number of a btrfs subvolume, and that of the empty directory that a snapshot has for it.
const SUBVOLUME_INODES: [u64; 2] = [256, 2];
/// The number of paths that a note names for each reason.
const NAMED_MAX: usize = 12;

/// The system as one backup reads it.
pub(super) struct SystemView {
    included: Vec<Mount>,
    left_out: BTreeMap<PathBuf, Reason>,
    member_dir: Option<PathBuf>,
    /// The volumes that are read without a snapshot, by the reason.
    live: BTreeMap<String, Vec<PathBuf>>,
    layout: Option<String>,
    new_image_bytes: u64,
}

/// The real paths of a member's directories, of the mounts below them, and of those that their links
/// lead to, such as tablespaces.
pub fn member_directories(own: &[PathBuf], drills: &Path) -> Vec<PathBuf> {
    let drills = drills.canonicalize().unwrap_or_else(|_| drills.into());
    let table = mounts::table().unwrap_or_default();
    let parts =
        own.iter().flat_map(|it| with_parts(it, &table)).filter(|it| !it.starts_with(&drills));
    let real = parts.chain([drills.clone()]).flat_map(|it| it.canonicalize());
    real.filter(|it| it.is_dir() && it.parent().is_some()).collect()
}

impl SystemView {
    /// Stores the layout, makes the snapshots, and serves the file systems through `confined`.
    pub(super) fn prepare(
        settings: &HelperSettings,
        repositories: &Repositories,
        confined: &mut Confined,
        journals: &mut Vec<Journal>,
    ) -> Result<Self> {
        journals.push(Journal::open(&settings.journals, "the system")?);
        let table = mounts::table()?;
        expect_no_sandbox(&table)?;
        let stores = repositories.all.iter().chain(&settings.repositories);
        let aliases = |path: PathBuf| scope::aliases(&table, &path);
        let stores = Vec::from_iter(stores.flat_map(|it| it.canonicalize()).flat_map(aliases));
        let Scope { mut included, others } = scope::divide(
            &table,
            |it| known_reason(it, &stores),
            |it| mounts::backing_file(it.device()).filter(|it| it.exists()),
        );
        if included.first().is_none_or(|it| it.point != Path::new("/")) {
            // The root of a chroot is not a mount point.
            included.insert(0, Mount { point: "/".into(), ..Mount::default() });
        }
        let swap_files = swap_files();
        let directories =
            member_directories(&settings.member, &settings.drills).into_iter().flat_map(aliases);
        let mut left_out = BTreeMap::from_iter(
            (others.iter().filter_map(|(it, why)| Some((it.clone(), (*why)?))))
                .chain(directories.map(|it| (it, Reason::Member)))
                .chain(stores.iter().map(|it| (it.clone(), Reason::Repository)))
                .chain(swap_files.iter().map(|(it, _)| (it.clone(), Reason::Swap))),
        );
        // An alias must not hide the system.
        left_out.remove(Path::new("/"));
        snapshot::remove_leftovers(&included);
        let system = System {
            file_systems: included
                .iter()
                .map(|it| FileSystem::measure(&it.point, &it.source, &it.kind, &it.root))
                .collect(),
            other_mounts: others.into_iter().map(|(point, _)| point).collect(),
            swap_files,
            config_file: settings.config_file.clone(),
            repository: repositories.own.clone(),
            ..System::default()
        };
        let refreshed = image::refresh(system).map_err(|why| format!("{why:#}"));
        let (new_image_bytes, layout) = (refreshed.clone().unwrap_or(0), refreshed.err());
        let layout = layout.or_else(|| included.iter().find_map(spans_devices));
        let member_dir = settings.member.first().and_then(|it| it.canonicalize().ok());
        let mut view =
            Self { included, left_out, member_dir, live: BTreeMap::new(), layout, new_image_bytes };
        view.serve(settings, confined, journals).map(|()| view)
    }

    fn serve(
        &mut self,
        settings: &HelperSettings,
        confined: &mut Confined,
        journals: &mut Vec<Journal>,
    ) -> Result<()> {
        // A table may have a snapshot of its own.
        let needed = self.included.iter().filter(|it| !confined.has(&it.point));
        let needed = Vec::from_iter(
            needed.filter(|it| !self.left_out.keys().any(|dir| it.point.starts_with(dir))),
        );
        for (index, mount) in needed.iter().enumerate() {
            let sharing =
                needed[index..].iter().filter(|it| snapshot::is_logical_volume(it)).count();
            let real = match snapshot::take(&settings.journals, mount, sharing as u64, journals)? {
                Ok(real) => real,
                Err(why) => {
                    self.live.entry(why).or_default().push(mount.point.clone());
                    mount.point.clone()
                }
            };
            confined.add_alone(&mount.point, &real).map_err(Error::io("open", &real))?;
        }
        Ok(())
    }

    /// The entries of a directory, as `read` lists them, without what is left out.
    pub(super) fn list(
        &self,
        path: &Path,
        read: impl FnOnce() -> io::Result<Names>,
    ) -> io::Result<Names> {
        if self.member_dir.as_deref() == Some(path) && self.left_out.contains_key(path) {
            // The member that replaces this one needs the sockets and addresses of an adopted server.
            let mut names = read()?;
            names.retain(|(name, is_dir)| !is_dir && name == Inherited::FILE);
            return Ok(names);
        }
        if self.left_out.contains_key(path) {
            return Ok(Names::new());
        }
        let mut names = read()?;
        names.retain(|(name, is_dir)| match is_dir {
            true => name != snapshot::BTRFS_NAME,
            false => self.left_out.get(&path.join(name)) != Some(&Reason::Swap),
        });
        Ok(names)
    }

    /// Serves a btrfs subvolume that is not mounted, because the snapshot of its parent lacks it.
    /// Returns whether `path` has become such a subvolume.
    pub(super) fn add_subvolume(
        &mut self,
        path: &Path,
        found: &Inspected,
        confined: &mut Confined,
    ) -> io::Result<bool> {
        let is_subvolume = found.directory_inode().is_some_and(|it| SUBVOLUME_INODES.contains(&it));
        let mount = self.included.iter().rfind(|it| is_subvolume && path.starts_with(&it.point));
        if mount.is_none_or(|it| it.kind != "btrfs")
            || confined.has(path)
            || self.left_out.contains_key(path)
        {
            return Ok(false);
        }
        let is_read_only = |path| {
            rustix::fs::access(path, rustix::fs::Access::WRITE_OK) == Err(rustix::io::Errno::ROFS)
        };
        if is_read_only(path) && mount.is_some_and(|it| !is_read_only(&it.point)) {
            self.left_out.insert(path.into(), Reason::Subvolume);
        } else {
            self.live
                .entry("a subvolume that is not mounted".into())
                .or_default()
                .push(path.into());
        }
        confined.add(path, path).map(|()| true)
    }

    pub(super) fn report(&self) -> Report {
        let mut by_reason = BTreeMap::<Reason, Vec<PathBuf>>::new();
        for (path, reason) in &self.left_out {
            by_reason.entry(*reason).or_default().push(path.clone());
        }
        let left_out = by_reason
            .iter()
            .map(|(why, all)| format!("left out, {}: {}", why.describe(), named(all)));
        let live = self.live.iter().map(|(why, all)| {
            format!("copied live, not at one point in time ({why}): {}", named(all))
        });
        Report {
            left_out: self.left_out.keys().map(|it| it.to_string_lossy().into_owned()).collect(),
            notes: left_out.chain(live).collect(),
            layout: self.layout.clone(),
            new_image_bytes: self.new_image_bytes,
        }
    }
}

/// The directories of the cluster's repositories and copies that may be on this machine.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct Repositories {
    /// All of them.
    pub all: Vec<PathBuf>,
    /// The one that receives the backup.
    pub own: Option<PathBuf>,
}

fn named(paths: &[PathBuf]) -> String {
    let first =
        paths.iter().take(NAMED_MAX).map(|it| it.to_string_lossy().replace(char::is_control, "?"));
    let more = (paths.len() > NAMED_MAX).then(|| format!("and {} more", paths.len() - NAMED_MAX));
    Vec::from_iter(first.chain(more)).join(", ")
}

/// Refuses a service whose sandbox hides directories or changes the mounts of the system.
fn expect_no_sandbox(table: &[Mount]) -> Result<()> {
    let is_virtual =
        |path: &Path| ["/proc", "/run", "/sys", "/dev"].iter().any(|it| path.starts_with(it));
    let is_hidden =
        |it: &&Mount| it.root.starts_with("/systemd/inaccessible") && !is_virtual(&it.point);
    let is_protected =
        |it: &&Mount| it.point == Path::new("/root") && it.root == Path::new("/root");
    match table.iter().find(|it| is_hidden(it) || is_protected(it)) {
        None => Ok(()),
        Some(it) => Err(Error::Refused(format!(
            "systemd hides or protects {}; run `sempre setup --system`, or set ProtectKernelModules=no and ProtectHome=no for the service",
            it.point.display()
        ))),
    }
}

fn known_reason(mount: &Mount, repositories: &[PathBuf]) -> Option<Reason> {
    let is_on_it =
        |it: &&PathBuf| it.starts_with(&mount.point) && is_same_file_system(it, &mount.point);
    let is_backup_disk = repositories.iter().any(|it| is_on_it(&it))
        && (mount.point.starts_with("/mnt") || has_only(&mount.point, repositories));
    is_backup_disk.then_some(Reason::Repository)
}

fn is_same_file_system(a: &Path, b: &Path) -> bool {
    let id = |path: &Path| mounts::mount_id(fs::File::open(path).ok()?);
    id(a) == id(b)
}

/// Whether a directory has nothing but these directories.
fn has_only(dir: &Path, allowed: &[PathBuf]) -> bool {
    let is_allowed = |entry: fs::DirEntry| {
        let path = entry.path();
        entry.file_name() == LOST_AND_FOUND
            || allowed.iter().any(|it| it.starts_with(&path)) && has_only(&path, allowed)
    };
    allowed.iter().any(|it| it == dir)
        || fs::read_dir(dir).is_ok_and(|all| all.flatten().all(is_allowed))
}

/// The swap files with their sizes.
fn swap_files() -> Vec<(PathBuf, u64)> {
    let text = fs::read_to_string("/proc/swaps").unwrap_or_default();
    let paths =
        text.lines().filter_map(|line| Some(unescape(line.split_whitespace().next()?.as_bytes())));
    paths
        .filter_map(|path| {
            fs::metadata(&path).ok().filter(|it| it.is_file()).map(|it| (path, it.len()))
        })
        .collect()
}

/// The reason why a btrfs file system cannot be recreated, if it has several devices.
fn spans_devices(mount: &Mount) -> Option<String> {
    let name = mount.source.canonicalize().ok()?.file_name()?.to_owned();
    let mut all = fs::read_dir("/sys/fs/btrfs").ok()?.flatten().map(|it| it.path().join("devices"));
    let count = all.find(|devices| devices.join(&name).exists())?.read_dir().ok()?.count();
    (count > 1)
        .then(|| format!("the btrfs file system at {} has several devices", mount.point.display()))
}
