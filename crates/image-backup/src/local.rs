//! Reads a raw file or a block device, and detects writes to it.

use crate::{Error, Extent, ExtentState, ImageSource, Result, mounts};
use rustix::{
    fs::{OFlags, SeekFrom, fcntl_setfl, seek},
    io::Errno,
};
use std::{
    fs::{self, File, Metadata},
    io::{self, ErrorKind},
    os::unix::fs::{FileExt, FileTypeExt, MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::Mutex,
    thread,
    time::{Duration, Instant, SystemTime},
};

/// The alignment of direct reads. It is a multiple of the usual sector sizes.
const ALIGNMENT: usize = 4096;
/// The interval between checks for writes, so that a long backup of a changing image fails early.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// An open raw file or block device.
pub(crate) struct Local {
    path: PathBuf,
    file: File,
    bytes: u64,
    /// The device number, if it is a block device.
    device: Option<u64>,
    version: Version,
    checked: Mutex<Instant>,
}

/// Values that every write changes.
#[derive(Debug, Default, PartialEq, Eq)]
struct Version {
    bytes: u64,
    /// The modification and change times of the file, or of a loop device's file.
    times: Option<[i64; 4]>,
    /// The sectors written and discarded.
    sectors: [u64; 2],
    is_being_written: bool,
}

/// Opens an image for reading. A block device that is not in use is opened exclusively, so that it
/// cannot be mounted during the backup.
pub(crate) fn open_file(path: &Path) -> Result<File> {
    let failed = |error: io::Error| match error.kind() {
        ErrorKind::PermissionDenied => Error::Refused(format!(
            "the member's system user cannot read {0}; give it read permission, or list the path \
             in a `[[device]]` table of the member's config file and restart the agent",
            path.display()
        )),
        _ => Error::io("open", path)(error),
    };
    let found = fs::metadata(path).map_err(failed)?;
    if found.is_file() {
        return File::open(path).map_err(failed);
    }
    if !found.file_type().is_block_device() {
        let shown = path.display();
        return Err(Error::Refused(format!("{shown} is neither a block device nor a file")));
    }
    match File::options().read(true).custom_flags(nix::libc::O_EXCL).open(path) {
        Err(error) if error.kind() == ErrorKind::ResourceBusy => {
            let is_explained = !mounts::mounts_of(&found)?.is_empty();
            if !is_explained {
                return Err(Error::Refused(format!(
                    "{} is in use by another program, as swap space, or by LVM or RAID; release it, or back up a snapshot",
                    path.display()
                )));
            }
            File::open(path).map_err(failed)
        }
        opened => opened.map_err(failed),
    }
}

impl Local {
    /// Begins to watch an image for writes. `frozen` lists the file systems that are frozen.
    pub(crate) fn new(path: &Path, file: File, frozen: &[u64]) -> Result<Self> {
        let found = file.metadata().map_err(Error::io("inspect", path))?;
        let mut mounts = mounts::mounts_of(&found)?.into_iter();
        if let Some(mount) = mounts.find(|m| m.is_writable && !frozen.contains(&m.file_system)) {
            return Err(Error::Refused(format!(
                "{} is mounted read-write at {}; unmount it, or set `freeze = true` or snapshot \
                 commands in its `[[device]]` table in the member's config file and restart the \
                 agent",
                path.display(),
                mount.point.display()
            )));
        }
        let device = found.file_type().is_block_device().then(|| found.rdev());
        if let Some(device) = device {
            expect_counters(path, device)?;
            // A file system writes past the device's page cache, which can therefore be stale.
            fcntl_setfl(&file, OFlags::DIRECT).map_err(|e| Error::io("open", path)(e.into()))?;
        }
        let version = version(&file, device).map_err(Error::io("inspect", path))?;
        wait_for_next_timestamp(&version);
        let (bytes, checked) = (version.bytes, Mutex::new(Instant::now()));
        Ok(Self { path: path.to_owned(), file, bytes, device, version, checked })
    }

    fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        if self.device.is_none() {
            return self.file.read_exact_at(buffer, offset);
        }
        let skipped = (offset % ALIGNMENT as u64) as usize;
        let needed = skipped + buffer.len();
        let mut memory = vec![0; needed.next_multiple_of(ALIGNMENT) + ALIGNMENT];
        let start = memory.as_ptr().align_offset(ALIGNMENT);
        let aligned = &mut memory[start..][..needed.next_multiple_of(ALIGNMENT)];
        let mut filled = 0;
        while filled < needed {
            let at = offset - skipped as u64 + filled as u64;
            match self.file.read_at(&mut aligned[filled..], at)? {
                0 => return Err(ErrorKind::UnexpectedEof.into()),
                count => filled += count,
            }
        }
        buffer.copy_from_slice(&aligned[skipped..needed]);
        Ok(())
    }

    fn is_check_due(&self) -> bool {
        let Ok(mut checked) = self.checked.try_lock() else { return false };
        let is_due = checked.elapsed() >= CHECK_INTERVAL;
        if is_due {
            *checked = Instant::now();
        }
        is_due
    }
}

impl ImageSource for Local {
    fn bytes(&self) -> u64 {
        self.bytes
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<()> {
        let read = self.read(offset, buffer);
        if read.is_err() || self.is_check_due() {
            self.expect_unchanged()?;
        }
        read.map_err(Error::io("read", &self.path))
    }

    fn extents(&self, offset: u64, bytes: u64) -> Result<Vec<Extent>> {
        let find = |what| match seek(&self.file, what) {
            Err(Errno::NXIO) => Some(u64::MAX),
            found => found.ok(),
        };
        let data = self.device.is_none().then(|| find(SeekFrom::Data(offset))).flatten();
        let (state, end) = match data {
            Some(data) if data > offset => (ExtentState::Zero, Some(data)),
            Some(_) => (ExtentState::Data, find(SeekFrom::Hole(offset))),
            None => (ExtentState::Data, None),
        };
        let length = end.filter(|end| *end > offset).map_or(bytes, |end| end - offset);
        Ok(vec![Extent { bytes: length.min(bytes), state }])
    }

    fn expect_unchanged(&self) -> Result<()> {
        let now = version(&self.file, self.device).map_err(Error::io("inspect", &self.path))?;
        if now == self.version && !now.is_being_written {
            return Ok(());
        }
        Err(Error::Refused(format!(
            "{} changed while it was read; stop the program that writes to it, or back up a snapshot",
            self.path.display()
        )))
    }
}

/// Refuses a device whose writes the kernel does not count.
fn expect_counters(path: &Path, device: u64) -> Result<()> {
    let switches = ["queue/iostats", "../queue/iostats"].map(|n| mounts::sysfs(device).join(n));
    match switches.iter().find(|file| fs::read(file).is_ok_and(|text| text.starts_with(b"0"))) {
        None => Ok(()),
        Some(switch) => Err(Error::Refused(format!(
            "the kernel does not count the writes to {}, so a change would go unnoticed; write 1 to {}",
            path.display(),
            switch.display()
        ))),
    }
}

fn version(file: &File, device: Option<u64>) -> io::Result<Version> {
    // This completes cached writes to a device, so that they are counted. It also write-protects
    // the mapped pages of a file, so that the next write through a mapping changes its times.
    match rustix::fs::fdatasync(file) {
        Ok(()) | Err(Errno::INVAL | Errno::ROFS) => {}
        Err(error) => return Err(error.into()),
    }
    let times = |file: Metadata| [file.mtime(), file.mtime_nsec(), file.ctime(), file.ctime_nsec()];
    let Some(device) = device else {
        let found = file.metadata()?;
        return Ok(Version { bytes: found.len(), times: Some(times(found)), ..Version::default() });
    };
    let numbers = |name| -> io::Result<Vec<u64>> {
        let text = fs::read_to_string(mounts::sysfs(device).join(name))?;
        text.split_whitespace().map(|word| word.parse().map_err(io::Error::other)).collect()
    };
    // A write is counted when it completes. The flush above is briefly listed as one, too.
    let (mut is_being_written, deadline) = (true, Instant::now() + CHECK_INTERVAL);
    while is_being_written && Instant::now() < deadline {
        is_being_written = numbers("inflight")?.get(1).is_some_and(|writes| *writes > 0);
        thread::sleep(Duration::from_millis(is_being_written.into()));
    }
    let counters = numbers("stat")?;
    let is_partition = mounts::sysfs(device).join("partition").exists();
    let backing = mounts::backing_file(device).filter(|_| !is_partition);
    Ok(Version {
        bytes: seek(file, SeekFrom::End(0))?,
        times: backing.and_then(|path| fs::metadata(path).ok()).map(times),
        sectors: [6, 13].map(|field| counters.get(field).copied().unwrap_or_default()),
        is_being_written,
    })
}

/// Waits until a new write would get a later time than the last one. File times advance with the
/// kernel's tick, and on some file systems in whole seconds.
fn wait_for_next_timestamp(version: &Version) {
    let Some([_, _, seconds, nanoseconds]) = version.times else { return };
    let resolution = Duration::from_millis(if nanoseconds == 0 { 2_000 } else { 20 });
    let changed = SystemTime::UNIX_EPOCH + Duration::new(seconds.max(0) as u64, nanoseconds as u32);
    thread::sleep(resolution.saturating_sub(changed.elapsed().unwrap_or_default()));
}
