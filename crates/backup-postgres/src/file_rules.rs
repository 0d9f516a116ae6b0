//! PostgreSQL's rules for copying files: skips the blocks that WAL summaries show to be unchanged,
//! and verifies page checksums.

use crate::{
    changes::{Changes, Unchanged},
    pages::{BadPages, PageVerifier, segment_of},
};
use sempre_backup::{FileInspector, FileRules};
use std::{fs::File, io};

/// The rules of one base backup.
pub(crate) struct RelationRules {
    /// The changes since the parent backup, if they are known.
    pub changes: Option<Changes>,
    /// The number of pages in a segment of a relation, if checksums are verified.
    pub segment_pages: Option<u32>,
    pub bad_pages: BadPages,
}

struct Inspector<'a> {
    unchanged: Option<Unchanged<'a>>,
    verifier: Option<PageVerifier>,
    bad_pages: &'a BadPages,
}

impl FileRules for RelationRules {
    /// The size of a relation's files is limited, usually to 1 GB.
    fn may_split(&self, path: &str) -> bool {
        segment_of(path).is_none()
    }

    fn inspector(&self, path: &str, bytes: u64, parent_bytes: u64) -> Box<dyn FileInspector + '_> {
        Box::new(Inspector {
            unchanged: self.changes.as_ref().and_then(|c| c.of_file(path, bytes, parent_bytes)),
            verifier: self.segment_pages.and_then(|pages| PageVerifier::of(path, pages)),
            bad_pages: &self.bad_pages,
        })
    }
}

impl FileInspector for Inspector<'_> {
    fn unchanged_block(&self, index: usize) -> Option<u64> {
        self.unchanged?.block(index)
    }

    fn inspect(&mut self, offset: u64, block: &[u8]) {
        if let Some(verifier) = &mut self.verifier {
            verifier.verify(offset, block);
        }
    }

    fn finish(self: Box<Self>, file: &File) -> io::Result<u64> {
        let Some(verifier) = self.verifier else { return Ok(0) };
        let checked = verifier.checked;
        verifier.finish(file, self.bad_pages).map(|()| checked)
    }
}
