//! The list of a backup's parts. `ndb_restore` loads one part, and cannot tell that another is missing.

use crate::definitions::Definitions;
use anyhow::{Context, Result, bail, ensure};
use sempre_member::member_dir::read_json;
use sempre_model::ndb::{DataNodeId, group_of, partner};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

/// The name of the manifest in the directory of a backup.
pub const MANIFEST: &str = "sempre-ndb.json";

/// The size of each file of a part, by its relative path.
pub type Files = BTreeMap<String, u64>;

/// The description of a backup.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Manifest {
    /// NDB's number of the backup.
    pub id: u32,
    pub version_num: u32,
    /// When NDB completed it. It has the commits up to about then.
    pub ended_unix_ms: u64,
    pub node_groups: usize,
    /// The data memory of one copy of all data.
    pub used_bytes: u64,
    /// The part of each data node that was running.
    pub parts: BTreeMap<DataNodeId, Files>,
    /// The NDB tables by their quoted names. One whose rows did not change in number has that number.
    pub tables: BTreeMap<String, Option<u64>>,
    pub definitions: Definitions,
    /// The disk data files that are not in the directory of their data node.
    #[serde(default)]
    pub outside_files: Vec<String>,
    /// What the backup lacks.
    pub notes: Vec<String>,
}

/// The directory of a node's part.
pub fn part_dir(backup: &Path, node: DataNodeId) -> PathBuf {
    backup.join(format!("node-{node}"))
}

impl Manifest {
    /// Reads the manifest in a directory, and checks that the directory has the whole backup.
    pub fn open(dir: &Path) -> Result<Self> {
        let manifest: Self = read_json(&dir.join(MANIFEST))?
            .with_context(|| format!("{} has no backup", dir.display()))?;
        if let Some(node) = (1..=2 * manifest.node_groups).find(|it| {
            !manifest.parts.contains_key(it) && !manifest.parts.contains_key(&partner(*it))
        }) {
            bail!("the backup has no part of node group {}", group_of(node));
        }
        for (node, files) in &manifest.parts {
            for name in manifest.expected_files(*node, files) {
                let size = fs::metadata(part_dir(dir, *node).join(&name)).ok().map(|it| it.len());
                ensure!(
                    size.is_some_and(|bytes| bytes > 0) && size.as_ref() == files.get(&name),
                    "the part of data node {node} is incomplete: {name} is missing or has the wrong size, so a restore would lack rows"
                );
            }
        }
        Ok(manifest)
    }

    /// A node with several threads writes one directory of three files for each.
    fn expected_files(&self, node: DataNodeId, found: &Files) -> Vec<String> {
        let threads = found
            .keys()
            .find_map(|path| path.split_once("-OF-")?.1.split_once('/')?.0.parse::<u16>().ok());
        let (id, mut all) = (self.id, Vec::new());
        for thread in 1..=threads.unwrap_or(1) {
            let dir = threads
                .map(|count| format!("BACKUP-{id}-PART-{thread}-OF-{count}/"))
                .unwrap_or_default();
            all.extend(
                [format!("-0.{node}.Data"), format!(".{node}.ctl"), format!(".{node}.log")]
                    .map(|end| format!("{dir}BACKUP-{id}{end}")),
            );
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(dir: &Path, nodes: &[DataNodeId], node_groups: usize, threads: &[&str]) {
        let mut manifest = Manifest { id: 7, node_groups, ..Manifest::default() };
        for (node, thread) in nodes.iter().flat_map(|node| threads.iter().map(move |it| (node, it)))
        {
            fs::create_dir_all(part_dir(dir, *node).join(thread)).unwrap();
            for name in [
                format!("BACKUP-7-0.{node}.Data"),
                format!("BACKUP-7.{node}.ctl"),
                format!("BACKUP-7.{node}.log"),
            ] {
                fs::write(part_dir(dir, *node).join(thread).join(&name), "abc").unwrap();
                manifest.parts.entry(*node).or_default().insert(format!("{thread}{name}"), 3);
            }
        }
        fs::write(dir.join(MANIFEST), serde_json::to_vec(&manifest).unwrap()).unwrap();
    }

    #[test]
    fn backup_without_all_its_parts_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let (dir, threads) = (dir.path(), ["BACKUP-7-PART-1-OF-2/", "BACKUP-7-PART-2-OF-2/"]);
        let error = || Manifest::open(dir).unwrap_err().to_string();
        write(dir, &[1, 4], 2, &threads);
        Manifest::open(dir).unwrap();
        write(dir, &[1, 2], 1, &threads[..1]);
        assert!(error().contains("PART-2-OF-2"));
        write(dir, &[1, 2], 2, &[""]);
        assert!(error().contains("no part of node group 1"));
        write(dir, &[1, 2], 1, &[""]);
        fs::write(dir.join("node-2/BACKUP-7.2.log"), "a").unwrap();
        assert!(error().contains("BACKUP-7.2.log"));
        fs::remove_dir_all(dir.join("node-1")).unwrap();
        assert!(error().contains("data node 1 is incomplete"));
    }

    #[test]
    fn manifest_of_release_0_3_0_keeps_every_field() {
        sempre_test_support::released::assert_state_file::<Manifest>("ce985631", "ndb-manifest");
    }
}
