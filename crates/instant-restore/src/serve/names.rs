//! FUSE operations on names: lookup, create, rename and remove.

use super::{FileSystem, attr, locked, nodes::path_of};
use fuser::{FileAttr, FileType, INodeNo, Owner};
use rustix::fs::{
    AtFlags, CWD, Mode, OFlags, RenameFlags, Stat, chownat, fstat, linkat, mkdirat, openat,
    readlinkat, renameat_with, symlinkat, unlinkat,
};
use std::{
    ffi::{OsStr, OsString},
    fs::{self, File},
    io,
    os::{
        fd::OwnedFd,
        unix::fs::{DirEntryExt, PermissionsExt},
    },
    path::Path,
    sync::{Arc, PoisonError},
};

/// A directory's entries (inode, type, name) at the time when reading began.
pub(super) type Listing = Vec<(u64, FileType, OsString)>;

const PATH_ONLY: OFlags = OFlags::PATH.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

impl FileSystem {
    pub(super) fn at(&self, inode: INodeNo) -> io::Result<Arc<OwnedFd>> {
        match inode {
            INodeNo::ROOT => Ok(Arc::new(self.location.dir.try_clone()?)),
            INodeNo(inode) => self.nodes.get(inode),
        }
    }

    /// Looks up a name and counts the kernel's reference to the inode.
    pub(super) fn look_up(&self, parent: INodeNo, name: &OsStr) -> io::Result<FileAttr> {
        let fd = openat(self.at(parent)?, name, PATH_ONLY, Mode::empty())?;
        let stat = fstat(&fd)?;
        let is_dir = attr::kind(stat.st_mode) == FileType::Directory;
        self.nodes.remember(stat.st_ino, fd, is_dir);
        Ok(self.attr(&stat, INodeNo(stat.st_ino)))
    }

    pub(super) fn stat(&self, inode: INodeNo) -> io::Result<Stat> {
        Ok(fstat(self.at(inode)?)?)
    }

    /// Gives a new entry the requester's ownership and exactly the requested mode.
    fn give(
        &self,
        owner: Owner,
        parent: &OwnedFd,
        name: &OsStr,
        mode: Option<u32>,
    ) -> io::Result<()> {
        if self.shared.privileged {
            let user = Some(rustix::fs::Uid::from_raw(owner.uid));
            let group = Some(rustix::fs::Gid::from_raw(owner.gid));
            chownat(parent, name, user, group, AtFlags::SYMLINK_NOFOLLOW)?;
        }
        if let Some(mode) = mode {
            // `fchmod` does not accept an `O_PATH` descriptor.
            let fd = openat(parent, name, PATH_ONLY, Mode::empty())?;
            fs::set_permissions(path_of(&fd), fs::Permissions::from_mode(mode & 0o7777))?;
        }
        Ok(())
    }

    pub(super) fn make_dir(
        &self,
        owner: Owner,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
    ) -> io::Result<FileAttr> {
        let at = self.at(parent)?;
        mkdirat(&at, name, Mode::from_raw_mode(mode & 0o7777))?;
        self.give(owner, &at, name, Some(mode))?;
        self.look_up(parent, name)
    }

    pub(super) fn make_link(
        &self,
        owner: Owner,
        parent: INodeNo,
        name: &OsStr,
        target: &Path,
    ) -> io::Result<FileAttr> {
        let at = self.at(parent)?;
        symlinkat(target, &at, name)?;
        self.give(owner, &at, name, None)?;
        self.look_up(parent, name)
    }

    /// Creates and opens a file.
    pub(super) fn make_file(
        &self,
        owner: Owner,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        flags: OFlags,
    ) -> io::Result<(FileAttr, File)> {
        let at = self.at(parent)?;
        let wanted = flags & (OFlags::EXCL | OFlags::TRUNC);
        let how = OFlags::CREATE | OFlags::EXCL | OFlags::RDWR | OFlags::CLOEXEC | OFlags::NOFOLLOW;
        let file = match openat(&at, name, how, Mode::from_raw_mode(mode & 0o7777)) {
            Ok(file) => {
                self.give(owner, &at, name, Some(mode))?;
                File::from(file)
            }
            // The file was created after the kernel's lookup.
            Err(rustix::io::Errno::EXIST) if !wanted.contains(OFlags::EXCL) => {
                let how = OFlags::RDWR | OFlags::CLOEXEC | OFlags::NOFOLLOW;
                File::from(openat(&at, name, how, Mode::empty())?)
            }
            Err(error) => return Err(error.into()),
        };
        Ok((self.look_up(parent, name)?, file))
    }

    pub(super) fn make_node(
        &self,
        owner: Owner,
        parent: INodeNo,
        name: &OsStr,
        kind: FileType,
        mode: u32,
    ) -> io::Result<FileAttr> {
        let at = self.at(parent)?;
        if kind == FileType::RegularFile {
            self.make_file(owner, parent, name, mode, OFlags::EXCL)?;
        } else {
            rustix::fs::mknodat(
                &at,
                name,
                attr::native_kind(kind),
                Mode::from_raw_mode(mode & 0o7777),
                0,
            )?;
            self.give(owner, &at, name, Some(mode))?;
        }
        self.look_up(parent, name)
    }

    pub(super) fn hard_link(
        &self,
        inode: INodeNo,
        parent: INodeNo,
        name: &OsStr,
    ) -> io::Result<FileAttr> {
        let (node, at) = (self.at(inode)?, self.at(parent)?);
        let _naming = self.shared.naming.read().unwrap_or_else(PoisonError::into_inner);
        linkat(CWD, path_of(&node), at, name, AtFlags::SYMLINK_FOLLOW)?;
        self.look_up(parent, name)
    }

    pub(super) fn rename(
        &self,
        from: (INodeNo, &OsStr),
        to: (INodeNo, &OsStr),
        flags: fuser::RenameFlags,
    ) -> io::Result<()> {
        let flags = RenameFlags::from_bits_retain(flags.bits());
        let _naming = self.shared.naming.read().unwrap_or_else(PoisonError::into_inner);
        Ok(renameat_with(self.at(from.0)?, from.1, self.at(to.0)?, to.1, flags)?)
    }

    pub(super) fn remove(&self, parent: INodeNo, name: &OsStr, flags: AtFlags) -> io::Result<()> {
        Ok(unlinkat(self.at(parent)?, name, flags)?)
    }

    pub(super) fn link_target(&self, inode: INodeNo) -> io::Result<Vec<u8>> {
        Ok(readlinkat(self.at(inode)?, "", Vec::new())?.into_bytes())
    }

    pub(super) fn list(&self, inode: INodeNo) -> io::Result<Listing> {
        let at = self.at(inode)?;
        let mut found = vec![
            (inode.0, FileType::Directory, ".".into()),
            (inode.0, FileType::Directory, "..".into()),
        ];
        for entry in fs::read_dir(path_of(&at))? {
            let entry = entry?;
            let kind = FileType::from_std(entry.file_type()?).unwrap_or(FileType::RegularFile);
            found.push((entry.ino(), kind, entry.file_name()));
        }
        Ok(found)
    }

    pub(super) fn sync_dir(&self, inode: INodeNo) -> io::Result<()> {
        File::open(path_of(&self.at(inode)?))?.sync_all()
    }

    /// Refreshes the listing when it is read from offset 0.
    pub(super) fn listing(&self, handle: u64, inode: INodeNo, offset: u64) -> io::Result<()> {
        if offset == 0 || !locked(&self.dirs).contains_key(&handle) {
            let listing = self.list(inode)?;
            locked(&self.dirs).insert(handle, listing);
        }
        Ok(())
    }
}
