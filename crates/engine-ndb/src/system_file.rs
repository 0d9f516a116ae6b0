//! Reads the system file of a data node, which NDB rewrites at each global checkpoint.

use sempre_model::ndb::DataNodeId;
use std::{
    fs,
    path::{Path, PathBuf},
};

/// The first bytes of the format that NDB has written since 8.0.
const MAGIC: &[u8] = b"NDBSYSF2";
/// The offset of the newest restorable global checkpoint, a 32-bit word in the machine's byte order.
const CHECKPOINT_OFFSET: usize = 44;

/// NDB writes two copies in turn, so one of them is always complete.
pub fn paths(node_dir: &Path, id: DataNodeId) -> [PathBuf; 2] {
    ["D1", "D2"].map(|copy| node_dir.join(format!("ndb_{id}_fs/{copy}/DBDIH/P0.sysfile")))
}

/// The newest global checkpoint to which the node can recover, if its files show it.
pub fn newest_checkpoint(node_dir: &Path, id: DataNodeId) -> Option<u64> {
    paths(node_dir, id).iter().filter_map(|path| parse(&fs::read(path).ok()?)).max()
}

fn parse(bytes: &[u8]) -> Option<u64> {
    let word = bytes.get(CHECKPOINT_OFFSET..)?.first_chunk()?;
    bytes.starts_with(MAGIC).then(|| u32::from_ne_bytes(*word).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_or_unknown_file_has_no_checkpoint() {
        let file = [MAGIC, &[0; 36], &77u32.to_ne_bytes()].concat();
        assert_eq!(parse(&file), Some(77));
        assert_eq!(parse(&file[..47]), None);
        assert_eq!(parse(&[1; 48]), None);
    }
}
