//! Skeleton builder: before the database starts, creates every directory, link and file of the
//! backup, with its length and permissions but no contents.
//!
//! This takes a few system calls per file and one pass over the backup's file list. The cost does
//! not depend on the size of the files.

use crate::{
    Error, Options, Result, interlock,
    location::{self, Location, TABLESPACES},
    parts::zero_runs,
    source::{Priority, Source},
    state::{
        self, Header, LocationRecord, STATE_DIR, State,
        files::{FileRecord, FilesWriter},
    },
};
use rustix::fs::{CWD, Mode, OFlags, openat};
use sempre_backup::{Entry, EntryContent, PART_BYTES, Segment};
use sempre_fs_util::create_private_dir;
use std::{
    collections::{BTreeMap, VecDeque},
    fs::{self, File, Permissions},
    io,
    ops::Range,
    os::unix::fs::{MetadataExt, PermissionsExt, lchown, symlink},
    path::{Path, PathBuf},
    sync::Arc,
};

/// Segments of the file list that are read ahead.
const SEGMENTS_AHEAD: usize = 4;

/// Creates the files of a backup and the matching restore state.
pub(crate) struct Skeleton<'a> {
    source: &'a Source,
    target: &'a Path,
    options: &'a Options,
    owner: (u32, u32),
    header: Header,
    writer: FilesWriter,
    location_of: BTreeMap<String, u32>,
    bytes_of: BTreeMap<String, u64>,
    /// Runs of zero blocks by file number. They need not be fetched.
    zeros: Vec<(u32, Range<u32>)>,
    /// The large files of which parts are still to come.
    in_parts: BTreeMap<String, ListedFile>,
}

/// What the file list has said about a file so far.
#[derive(Default)]
struct ListedFile {
    parts: u64,
    /// The segment and the entry of its first part.
    first: Option<(u32, u32)>,
    /// The number of its last part, and the file's size in bytes and in blocks.
    last: Option<(u64, u64, u32)>,
    zeros: Vec<Range<u32>>,
}

/// Builds the skeleton. The returned state holds `lock`.
pub(crate) fn build(
    source: &Source,
    target: &Path,
    options: &Options,
    lock: File,
) -> Result<State> {
    let at = fs::metadata(target).map_err(Error::io("stat", target))?;
    let owner = options.owner.unwrap_or((at.uid(), at.gid()));
    let writer = FilesWriter::create(&target.join(STATE_DIR).join("files"))?;
    let mut header = Header::new(&source.backup.id);
    let record = LocationRecord { prefix: String::new(), at: target.to_owned(), mounted: false };
    header.places.push(record);
    let mut skeleton = Skeleton {
        source,
        target,
        options,
        owner,
        header,
        writer,
        location_of: BTreeMap::new(),
        bytes_of: BTreeMap::new(),
        zeros: Vec::new(),
        in_parts: BTreeMap::new(),
    };
    skeleton.own(target)?;
    if let Some(name) = &options.subdirectory {
        skeleton.make_dir(name, 0o700)?;
    }
    skeleton.make_all()?;
    if let Some(path) = skeleton.in_parts.keys().next() {
        return Err(Error::Refused(format!(
            "the backup has only some parts of {path}, which was removed while it was copied: restore without --instant"
        )));
    }
    skeleton.finish(lock)
}

impl Skeleton<'_> {
    fn make_all(&mut self) -> Result<()> {
        let backup = &self.source.backup;
        let mut numbers = 0..backup.sorted_segments + backup.late_segments;
        let mut ahead = VecDeque::new();
        let mut made = 0;
        loop {
            while ahead.len() < SEGMENTS_AHEAD {
                let Some(number) = numbers.next() else { break };
                let (repository, id) = (self.source.repository.clone(), backup.id.clone());
                ahead.push_back(
                    self.source.runtime.spawn(async move { repository.segment(&id, number).await }),
                );
            }
            let Some(next) = ahead.pop_front() else { return Ok(()) };
            let segment = self.source.runtime.block_on(next);
            let mut segment = segment.unwrap_or_else(sempre_backup::resume_panic)?;
            if let Some(name) = &self.options.subdirectory {
                for entry in &mut segment.entries {
                    entry.path = format!("{name}/{}", entry.path);
                }
            }
            self.make_segment(&segment, made)?;
            made += 1;
        }
    }

    fn make_segment(&mut self, segment: &Segment, number: u32) -> Result<()> {
        for (at, entry) in segment.entries.iter().enumerate() {
            check_path(&entry.path)?;
            let entry_number = u32::try_from(at).expect("a segment is small");
            match &entry.what {
                EntryContent::Dir => self.make_dir(&entry.path, entry.mode)?,
                EntryContent::Link(_) if location::is_tablespace(&entry.path) => {
                    self.make_tablespace(&entry.path)?;
                }
                EntryContent::Link(target) => {
                    sempre_backup::check_link(&entry.path, target)?;
                    self.make_link(&entry.path, target)?;
                }
                EntryContent::File { part, bytes, blocks, .. } => {
                    let mut file = self.in_parts.remove(&entry.path).unwrap_or_default();
                    let blocks_in = |bytes: u64| {
                        u32::try_from(bytes.div_ceil(self.source.block_bytes()))
                            .map_err(|_| too_long(entry))
                    };
                    let (first, end) = (blocks_in(part.offset)?, blocks_in(part.offset + bytes)?);
                    file.zeros.extend(zero_runs(blocks, first, end - first));
                    file.parts += 1;
                    if part.offset == 0 {
                        file.first = Some((number, entry_number));
                    }
                    if part.is_last {
                        file.last = Some((part.offset / PART_BYTES, part.offset + bytes, end));
                    }
                    self.add_file(entry, file)?;
                }
            }
        }
        Ok(())
    }

    /// Creates a file once all of its parts are known.
    fn add_file(&mut self, entry: &Entry, file: ListedFile) -> Result<()> {
        match (file.first, file.last) {
            (Some((segment, at)), Some((last, bytes, blocks))) if file.parts == last + 1 => {
                let location = self.location(&entry.path, bytes)?;
                let record =
                    FileRecord { segment, entry: at, location, blocks, first_word: 0, bytes };
                self.make_file(entry, record, file.zeros)
            }
            _ => {
                self.in_parts.insert(entry.path.clone(), file);
                Ok(())
            }
        }
    }

    /// The index of the location that holds a file.
    fn location(&mut self, path: &str, bytes: u64) -> Result<u32> {
        let prefix = location::prefix_of(path).filter(|_| !self.options.mount_target);
        let Some(prefix) = prefix else { return Ok(0) };
        *self.bytes_of.entry(prefix.to_owned()).or_default() += bytes;
        if let Some(known) = self.location_of.get(prefix) {
            return Ok(*known);
        }
        let at = self.target.join(prefix);
        let at = fs::canonicalize(&at).map_err(Error::io("resolve", &at))?;
        let number = u32::try_from(self.header.places.len()).expect("there are few locations");
        let record = LocationRecord { prefix: prefix.to_owned(), at, mounted: false };
        self.header.places.push(record);
        self.location_of.insert(prefix.to_owned(), number);
        Ok(number)
    }

    fn make_dir(&self, path: &str, mode: u32) -> Result<()> {
        let at = self.target.join(path);
        self.make_dir_at(&at)?;
        fs::set_permissions(&at, Permissions::from_mode(mode))
            .map_err(Error::io("set the permissions of", &at))
    }

    fn make_dir_at(&self, at: &Path) -> Result<()> {
        let made = match create_private_dir(at) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            made => made,
        };
        made.map_err(Error::io("create", at))?;
        self.own(at)
    }

    fn own(&self, at: &Path) -> Result<()> {
        let (user, group) = self.owner;
        lchown(at, Some(user), Some(group)).map_err(Error::io("set the owner of", at))
    }

    fn make_link(&self, path: &str, target: impl AsRef<Path>) -> Result<()> {
        let at = self.target.join(path);
        symlink(target, &at).map_err(Error::io("create the link", &at))?;
        self.own(&at)
    }

    fn make_tablespace(&self, path: &str) -> Result<()> {
        let oid = path.trim_start_matches(TABLESPACES).trim_start_matches('/');
        let known = &self.source.backup.tablespaces;
        let was = known.iter().find(|(known, _)| known == oid).map(|(_, at)| PathBuf::from(at));
        let location = self.options.tablespaces.get(oid).cloned().or(was).ok_or_else(|| {
            Error::Refused(format!(
                "specify a directory for tablespace {oid} (--tablespace {oid}=DIR)"
            ))
        })?;
        self.make_dir_at(&location)?;
        let mut there = fs::read_dir(&location).map_err(Error::io("list", &location))?;
        if there.next().is_some() {
            return Err(Error::Refused(format!(
                "{} is not empty: specify another directory for tablespace {oid} (--tablespace {oid}=DIR)",
                location.display()
            )));
        }
        self.make_link(path, location)
    }

    fn make_interlock(&self, entry: &Entry, record: &FileRecord) -> Result<()> {
        let at = self.target.join(interlock::FILE);
        let mut content = Vec::new();
        self.source.read(record, 0..record.blocks, Priority::Background, |_, block| {
            content.extend_from_slice(block);
            Ok(())
        })?;
        let file = File::create_new(&at).map_err(Error::io("create", &at))?;
        file.set_permissions(Permissions::from_mode(entry.mode))
            .map_err(Error::io("set the permissions of", &at))?;
        interlock::close(file, self.target, &content)?;
        self.own(&at)?;
        self.own(&self.target.join(STATE_DIR).join(interlock::FILE))
    }

    fn make_file(
        &mut self,
        entry: &Entry,
        record: FileRecord,
        zeros: Vec<Range<u32>>,
    ) -> Result<()> {
        if entry.path == interlock::FILE {
            return self.make_interlock(entry, &record);
        }
        let at = self.target.join(&entry.path);
        let token = self.header.token;
        let number = self.writer.push(record)?;
        let make = || {
            let file = sempre_fs_util::create_private(&at)?;
            file.set_len(record.bytes)?;
            file.set_permissions(Permissions::from_mode(entry.mode))?;
            if record.blocks > 0 {
                state::set_mark(&file, token, number)?;
            }
            Ok(())
        };
        make().map_err(|source: io::Error| match source.raw_os_error() {
            Some(errno) if errno == rustix::io::Errno::NOTSUP.raw_os_error() => {
                Error::Refused(format!(
                    "the file system of {} does not support extended attributes (user.*), which \
                     instant restore requires: use another file system, or restore without \
                     --instant",
                    at.display()
                ))
            }
            _ => Error::Io { doing: "create", path: at.clone(), source },
        })?;
        self.own(&at)?;
        self.header.total_bytes += record.bytes;
        self.zeros.extend(zeros.into_iter().map(|run| (number, run)));
        Ok(())
    }

    fn finish(mut self, lock: File) -> Result<State> {
        let mounted = location::mounted(&self.bytes_of, self.options.mount_above_bytes);
        for location in &mut self.header.places {
            location.mounted = self.options.mount_target || mounted.contains(&location.prefix);
        }
        let files = self.writer.finish()?;
        let places = open_locations(&self.header)?;
        // Sync before writing the header: nothing may be served that a power failure could remove.
        for location in &places {
            let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
            openat(&location.dir, ".", flags, Mode::empty())
                .and_then(rustix::fs::syncfs)
                .map_err(Error::io("sync", &location.at))?;
        }
        let state = State::create(self.target, self.header, files, lock)?;
        for (number, blocks) in self.zeros {
            let record = state.files.get(number)?;
            blocks.for_each(|block| state.bits.set_local(&record, block));
        }
        Ok(state)
    }
}

/// Opens the locations. Must be called before anything is mounted over them.
pub(crate) fn open_locations(header: &Header) -> Result<Vec<Arc<Location>>> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let open = |record: &LocationRecord| {
        let dir = openat(CWD, &record.at, flags, Mode::empty());
        let dir = dir.map_err(Error::io("open", &record.at))?;
        let (prefix, at) = (record.prefix.clone(), record.at.clone());
        Ok(Arc::new(Location { prefix, at, mounted: record.mounted, dir }))
    };
    header.places.iter().map(open).collect()
}

/// Rejects a path from the repository that would lead outside the target.
fn check_path(path: &str) -> Result<()> {
    let fine = path.split('/').all(|word| !word.is_empty() && word != "." && word != "..");
    if fine && !path.starts_with(STATE_DIR) {
        return Ok(());
    }
    Err(sempre_backup::Error::damaged(path, "the path is not valid in a data directory").into())
}

fn too_long(entry: &Entry) -> Error {
    Error::Refused(format!("file {} is too large", entry.path))
}
