//! The rescue image: an ISO file that Relax-and-Recover builds from the machine's own kernel and
//! programs. A trailer after its end has the location of the repository, encrypted with the key.

use crate::{
    DIRECTORY, Layout, System,
    program::{is_installed, output},
    system,
};
use anyhow::{Context, Result, ensure};
use sempre_fs_util::create_private_dir;
use std::{
    fs::{self, File},
    io::{self, Read, Seek, SeekFrom, Write},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

const CONFIGURATION: &str = include_str!("rear.conf");
/// The directory in which Relax-and-Recover keeps what it knows of the machine.
pub(crate) const REAR_STATE: &str = "/var/lib/rear";
/// The parts of it that a recovery needs.
pub(crate) const STATE_PARTS: [&str; 2] = ["layout", "recovery"];
/// The time limit of a build, in seconds.
const BUILD_SECONDS: &str = "3600";

const SECTOR_BYTES: u64 = 2048;
/// The position of an ISO file's primary volume descriptor.
const DESCRIPTOR_OFFSET: u64 = 16 * SECTOR_BYTES;
const VOLUME_ID: &[u8] = b"SEMPRE-ISO";
const TRAILER_MAGIC: &[u8] = b"sempre rescue trailer 1\n";
/// An image for USB sticks is padded by less than this after its volume.
const PADDING_BYTES_MAX: u64 = 4 << 20;

/// The path of the image in a snapshot.
pub fn path() -> PathBuf {
    Path::new(DIRECTORY).join("rescue.iso")
}

pub(crate) fn layout_path() -> PathBuf {
    Path::new(DIRECTORY).join("layout/disklayout.conf")
}

/// Stores the description of this machine, and builds its image if the disks, the kernel or sempre
/// have changed. Returns the size of a new image. The error says why the machine cannot be restored
/// onto empty disks.
pub fn refresh(system: System) -> Result<u64> {
    let mut system =
        System { is_uefi: system::is_uefi(), network_cards: system::network_cards(), ..system };
    let dir = Path::new(DIRECTORY);
    create_private_dir(dir)?;
    let refreshed = build_if_outdated(&system).and_then(|bytes| {
        system.partition_ids = system::partition_ids()?;
        Layout::parse(&fs::read_to_string(layout_path())?).expect_complete(&system).map(|()| bytes)
    });
    match &refreshed {
        Ok(_) => fs::write(System::path(), serde_json::to_vec(&system)?)?,
        // An older layout must not be taken for that of this snapshot.
        Err(_) => drop(sempre_fs_util::if_found(fs::remove_file(System::path()))?),
    }
    refreshed
}

fn build_if_outdated(system: &System) -> Result<u64> {
    ensure!(
        is_installed("rear"),
        "Relax-and-Recover is not installed; install the packages `rear`, `file` and `less`"
    );
    let (dir, mut configuration) = (Path::new(DIRECTORY), CONFIGURATION.to_owned());
    // Only mounts of disks matter, while those of containers change all the time.
    let mounts = output(&["findmnt", "--list", "--noheadings", "--real", "--output", "TARGET"])?;
    for point in
        mounts.lines().filter(|it| system.other_mounts.iter().any(|other| other == Path::new(it)))
    {
        configuration +=
            &format!("EXCLUDE_RECREATE+=({})\n", shlex::try_quote(&format!("fs:{point}"))?);
    }
    let (inputs, built) = (inputs(system)?, dir.join("inputs"));
    if path().exists() && fs::read_to_string(&built).is_ok_and(|it| it == inputs) {
        return Ok(0);
    }
    sempre_fs_util::if_found(fs::remove_file(&built))?;
    let work = tempfile::Builder::new().prefix("sempre-rescue").tempdir_in("/var/tmp")?;
    let (program, conf) = (work.path().join("sempre"), work.path().join("conf"));
    fs::copy("/proc/self/exe", &program)?;
    fs::create_dir(&conf)?;
    fs::write(conf.join("local.conf"), format!("{configuration}PROGS+=({})\n", program.display()))?;
    output(&["timeout", BUILD_SECONDS, "nice", "rear", "-c", &conf.to_string_lossy(), "mkrescue"])?;
    for part in STATE_PARTS {
        sempre_fs_util::if_found(fs::remove_dir_all(dir.join(part)))?;
        output(&["cp", "-a", &format!("{REAR_STATE}/{part}"), DIRECTORY])?;
    }
    File::open(dir.join("next.iso"))?.sync_all()?;
    fs::rename(dir.join("next.iso"), path())?;
    fs::write(built, inputs)?;
    Ok(path().metadata()?.len())
}

/// A text that changes if the image must be built again.
fn inputs(system: &System) -> Result<String> {
    let columns = "NAME,SIZE,TYPE,FSTYPE,UUID,PARTUUID";
    let swaps = output(&["swapon", "--show=NAME", "--noheadings"])?;
    let mut words = vec!["lsblk", "--bytes", "--inverse", "--output", columns];
    words.extend(system.file_systems.iter().filter_map(|it| it.device.to_str()));
    words.extend(swaps.lines().filter(|it| it.starts_with("/dev/")));
    let points = Vec::from_iter(system.file_systems.iter().map(|it| (&it.point, &it.root)));
    let has_sfdisk = is_installed("sfdisk");
    let program = fs::metadata("/proc/self/exe")?;
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease")?;
    Ok(format!(
        "{}{points:?} {has_sfdisk}\n{kernel}{} {:?}\n",
        output(&words)?,
        program.len(),
        program.modified()?
    ))
}

/// Appends a trailer to an image.
pub fn append_trailer(image: &mut File, content: &[u8]) -> io::Result<()> {
    let start = image.seek(SeekFrom::End(0))?.next_multiple_of(SECTOR_BYTES);
    image.seek(SeekFrom::Start(start))?;
    image.write_all(&[TRAILER_MAGIC, &(content.len() as u64).to_le_bytes(), content].concat())?;
    let end = image.stream_position()?;
    image.set_len(end.next_multiple_of(SECTOR_BYTES))
}

/// The size of the volume, if a device or a file has a rescue image.
pub(crate) fn volume_bytes(device: &File) -> Option<u64> {
    let mut descriptor = [0; 84];
    device.read_exact_at(&mut descriptor, DESCRIPTOR_OFFSET).ok()?;
    let sectors = u32::from_le_bytes(descriptor[80..].try_into().ok()?);
    descriptor[40..].starts_with(VOLUME_ID).then_some(u64::from(sectors) * SECTOR_BYTES)
}

/// The trailer of the image on a device.
pub fn trailer(device: &Path) -> Result<Vec<u8>> {
    let (mut device, mut rest) = (File::open(device)?, Vec::new());
    device.seek(SeekFrom::Start(volume_bytes(&device).context("it has no rescue image")?))?;
    // A drive may report an error at the end of its medium.
    let _ = device.take(PADDING_BYTES_MAX).read_to_end(&mut rest);
    let mut starts = (0..rest.len()).step_by(SECTOR_BYTES as usize);
    let found = starts.find_map(|start| {
        let (length, content) = rest[start..].strip_prefix(TRAILER_MAGIC)?.split_first_chunk()?;
        content.get(..usize::try_from(u64::from_le_bytes(*length)).ok()?)
    });
    Ok(found.context("its rescue image names no repository")?.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trailer_is_found_after_the_padding_and_before_old_data_of_the_medium() {
        let mut image = tempfile::NamedTempFile::new().unwrap();
        assert!(trailer(image.path()).is_err());
        image.as_file().write_all_at(VOLUME_ID, DESCRIPTOR_OFFSET + 40).unwrap();
        image.as_file().write_all_at(&20_u32.to_le_bytes(), DESCRIPTOR_OFFSET + 80).unwrap();
        image.as_file().set_len((1 << 20) + 512).unwrap();
        assert!(trailer(image.path()).is_err());
        append_trailer(image.as_file_mut(), b"location").unwrap();
        append_trailer(image.as_file_mut(), b"old").unwrap();
        assert_eq!(trailer(image.path()).unwrap(), b"location");
    }
}
