//! A file with one JSON value per line, which is appended to and occasionally replaced.

use serde::{Serialize, de::DeserializeOwned};
use std::{
    fs::{self, OpenOptions},
    io::{self, Write},
    path::PathBuf,
};

/// The file is replaced after this many values were appended.
const APPENDED_MAX: usize = 500;

pub struct Journal {
    file: PathBuf,
    /// `None` if the file may be missing, or may end within a line.
    appended: Option<usize>,
}

impl Journal {
    /// Reads the values. A damaged line is skipped.
    pub fn open<T: DeserializeOwned>(file: PathBuf) -> (Self, Vec<T>) {
        let bytes = fs::read(&file).unwrap_or_default();
        let values = bytes.split(|byte| *byte == b'\n').flat_map(serde_json::from_slice).collect();
        (Self { file, appended: None }, values)
    }

    /// Stores `new` durably. `all` are the values that must be kept, including the new ones.
    pub fn store<T: Serialize>(&mut self, new: &[T], all: &[T]) -> io::Result<()> {
        let lines = |values: &[T]| -> io::Result<String> {
            values.iter().map(|value| Ok(serde_json::to_string(value)? + "\n")).collect()
        };
        sempre_fs_util::run_blocking(|| {
            let appended = self.appended.take().filter(|count| *count < APPENDED_MAX);
            if appended.is_some() {
                let mut file = OpenOptions::new().append(true).open(&self.file)?;
                file.write_all(lines(new)?.as_bytes())?;
                file.sync_data()?;
            } else {
                sempre_fs_util::write_durably(&self.file, lines(all)?.as_bytes(), 0o600)?;
            }
            self.appended = Some(appended.map_or(0, |count| count + new.len()));
            Ok(())
        })
    }
}
