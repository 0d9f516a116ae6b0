//! A disk that simulates power failures, which lose unsynced data.

use anyhow::{Result, ensure};
use sempre_fs_util::mounts::{self, Mount};
use sempre_test_support::file_system::FileSystem;
use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

const BYTES: u64 = 3 << 30;

/// An ext4 file system in a file.
pub struct Disk {
    image: PathBuf,
    pub at: PathBuf,
}

fn run(program: &str, args: &[&Path]) -> Result<()> {
    let output = Command::new(program).args(args).output()?;
    ensure!(output.status.success(), "{program}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

impl Disk {
    pub fn new(image: PathBuf, at: PathBuf) -> Result<Self> {
        File::create(&image)?.set_len(BYTES)?;
        run("mkfs.ext4", &[Path::new("-q"), &image])?;
        fs::create_dir(&at)?;
        let disk = Self { image, at };
        disk.mount()?;
        Ok(disk)
    }

    pub fn mount(&self) -> Result<()> {
        run("mount", &[Path::new("-o"), Path::new("loop"), &self.image, &self.at])
    }

    /// Stops all further writes.
    pub fn cut_power(&self) -> Result<()> {
        Ok(FileSystem::of_image(&self.at, &self.image)?.shut_down()?)
    }

    /// Unmounts the disk and everything mounted on it.
    pub fn unmount(&self) -> Result<()> {
        for Mount { point, .. } in mounts::table()?.into_iter().rev() {
            if point != self.at && point.starts_with(&self.at) {
                run("umount", &[Path::new("--lazy"), point.as_path()])?;
            }
        }
        let deadline = Instant::now() + Duration::from_secs(20);
        loop {
            match run("umount", &[&self.at]) {
                Err(_) if Instant::now() < deadline => {
                    std::thread::sleep(Duration::from_millis(100));
                }
                unmounted => return unmounted,
            }
        }
    }
}
