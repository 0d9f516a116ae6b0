//! Reads the system file of a data node, which NDB rewrites at each global checkpoint.
//!
//! The file consists of 32-bit words in the machine's byte order:
//!
//! | words | content |
//! |---|---|
//! | 0 and 1 | `NDBSYSF2`, the format since NDB 8.0 |
//! | 2 | the highest node ID |
//! | 11 | the cluster's newest restorable checkpoint |
//! | from 13 | one bit for each node, and then four bits of status for each node |
//! | after those | the newest checkpoint of each node whose status says that it differs |

use sempre_model::ndb::DataNodeId;
use std::{
    fs,
    path::{Path, PathBuf},
};

const MAGIC: &[u8] = b"NDBSYSF2";
/// The bit of a node's status that says that it has a checkpoint of its own.
const DIFFERS: u32 = 8;

/// NDB writes two copies in turn, so one of them is always complete.
pub fn paths(node_dir: &Path, id: DataNodeId) -> [PathBuf; 2] {
    ["D1", "D2"].map(|copy| node_dir.join(format!("ndb_{id}_fs/{copy}/DBDIH/P0.sysfile")))
}

/// The newest global checkpoint to which the node `of` can recover, according to the files of `id`.
pub fn newest_checkpoint(node_dir: &Path, id: DataNodeId, of: DataNodeId) -> Option<u64> {
    let found = paths(node_dir, id).into_iter().filter_map(|path| parse(&fs::read(path).ok()?, of));
    found.max().map(u64::from)
}

fn parse(bytes: &[u8], id: DataNodeId) -> Option<u32> {
    let word = |index: usize| Some(u32::from_ne_bytes(*bytes.get(4 * index..)?.first_chunk()?));
    let nodes = word(2)? as usize;
    if !bytes.starts_with(MAGIC) || !(1..=nodes).contains(&id) {
        return None;
    }
    let statuses = 13 + nodes.div_ceil(32);
    let differs = |id: DataNodeId| {
        Some((word(statuses + (id - 1) / 8)? >> (4 * ((id - 1) % 8))) & DIFFERS != 0)
    };
    let earlier = (1..id).filter(|other| differs(*other) == Some(true)).count();
    word(if differs(id)? { statuses + nodes.div_ceil(8) + earlier } else { 11 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_that_lags_has_its_own_checkpoint() {
        let words: [u32; 15] = [4, 19, 2, 0, 2, 0, 1, 5, 6, 77, 3, 0, 0x9090, 40, 50];
        let file = [MAGIC, &words.map(u32::to_ne_bytes).concat()].concat();
        let found = [1, 2, 3, 4, 5].map(|id| parse(&file, id));
        assert_eq!(found, [Some(77), Some(40), Some(77), Some(50), None]);
        assert_eq!(parse(&file[..file.len() - 1], 4), None);
        assert_eq!(parse(&file[4..], 1), None);
    }
}
