//! The last configuration that worked on this member.

use super::Configuration;
use crate::{Error, Instance, Result, files};
use std::{collections::BTreeMap, fs, path::PathBuf};

/// The contents of `last-good.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct LastGood {
    /// The last configuration that passed a trial start.
    pub accepted: Option<Configuration>,
    /// The parameters with which the server last started.
    pub started: Option<BTreeMap<String, String>>,
}

impl Instance {
    fn last_good_file(&self) -> PathBuf {
        self.layout.config_dir.join("last-good.json")
    }

    /// The last configuration that worked. Empty if the file is missing or damaged.
    pub fn last_good(&self) -> LastGood {
        let bytes = fs::read(self.last_good_file()).unwrap_or_default();
        serde_json::from_slice(&bytes).unwrap_or_default()
    }

    /// Stores the last configuration that worked.
    pub fn set_last_good(&self, last: &LastGood) -> Result<()> {
        let file = self.last_good_file();
        let text = serde_json::to_string(last).map_err(|e| Error::io("write", &file)(e.into()))?;
        files::write_atomically(&file, &text).map(drop)
    }
}
