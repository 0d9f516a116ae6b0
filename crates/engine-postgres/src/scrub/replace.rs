//! Shows that a copy of a page is current, and writes it while the server runs (ADR 91).

use super::{
    files::{DataFiles, Place, Stored},
    peer::{PageCopy, durable_position},
};
use crate::PostgresServer;
use anyhow::{Context, Result, bail, ensure};
use sempre_backup::{Repository, SegmentName, segment_name};
use sempre_backup_postgres::{PageTrace, archived_part, is_intact_page, page_lsn, timeline_of};
use sempre_fs_util::{create_private_dir, run_blocking, write_durably};
use sempre_member::clock;
use sempre_model::Lsn;
use sempre_postgres::{ControlState, History, Session};
use std::{
    collections::BTreeSet,
    fs::{self, File},
    ops::Range,
    os::unix::fs::FileExt,
    path::PathBuf,
    time::Duration,
};
use tokio::{runtime::Handle, time::timeout};

/// The checksum in a page.
const CHECKSUM: Range<usize> = 8..10;
/// The directory for damaged pages, in the member directory.
const KEPT_DIR: &str = "damaged-pages";
/// The number of pages in it. The oldest are removed.
const KEPT_MAX: usize = 4096;
/// How long a write waits for a step to end, and how long it may delay the next one with a query.
const STEP_WAIT: Duration = Duration::from_secs(2);
/// Whether one of these transactions or subtransactions is running. Their IDs lack the epoch.
const IS_RUNNING: &str = "SELECT EXISTS (SELECT FROM pg_current_snapshot() s, \
    unnest($1::text::int8[]) x, \
    LATERAL (SELECT pg_snapshot_xmin(s)::text::int8, pg_snapshot_xmax(s)::text::int8) r(oldest, next), \
    LATERAL (SELECT oldest + ((x - oldest) & 4294967295)) f(id) \
    WHERE CASE WHEN id - oldest > 2147483647 THEN false WHEN id >= next THEN true \
    ELSE pg_xact_status(id::text::xid8) = 'in progress' END)";
/// Whether an index is being built.
const BUILDS_INDEX: &str = "SELECT EXISTS (SELECT FROM pg_stat_progress_create_index) \
    OR EXISTS (SELECT FROM pg_stat_progress_cluster)";
/// The LSN of a page that an index build has not logged yet is at most this.
const BUILD_LSN: Lsn = Lsn(1);

/// The result of the attempt to use one copy.
pub(super) enum Attempt {
    /// The page is intact. `kept` says where the damaged bytes are.
    Written { is_from_wal: bool, kept: String },
    /// This standby has not replayed as far as the source of the copy.
    Ahead,
    /// The text says why the copy cannot be shown to be current.
    NotCurrent(&'static str),
}

/// A damaged page of a running server.
pub(super) struct Target<'a> {
    pub server: &'a PostgresServer,
    pub files: DataFiles,
    pub place: Place,
    /// What the disk had when the repair began.
    pub stored: Stored,
    pub pid: Option<u32>,
    /// Damage to a catalog can prevent all logins.
    pub session: Option<Session>,
}

impl Target<'_> {
    /// The server's history, and a position after every change that it may have written to a page.
    pub async fn written_position(&self) -> Result<(History, Lsn)> {
        let instance = &self.server.instance;
        let control = self.server.data_files()?.control;
        ensure!(control.state == self.files.control.state, "the server's role has changed");
        let (timeline, durable) = durable_position(&control);
        let end = match (&control.state, &self.session) {
            (ControlState::InArchiveRecovery, _) => durable,
            (ControlState::InProduction, Some(session)) => match session.flush_lsn().await {
                Ok(flushed) => flushed,
                Err(_) => instance.end_of_wal().await?.1,
            },
            (ControlState::InProduction, None) => instance.end_of_wal().await?.1,
            _ => bail!("the server is starting or stopping"),
        };
        Ok((instance.timeline_history(timeline)?, end))
    }

    /// Follows the page up to the present position. False if WAL is missing.
    async fn follow(&self, trace: &mut PageTrace, archive: Option<&Repository>) -> Result<bool> {
        let (history, end) = self.written_position().await?;
        let (dir, bytes) = (self.server.instance.wal_dir(), self.files.control.wal_segment_bytes);
        let mut failure = None;
        let segment = |number: u64| -> Option<Vec<u8>> {
            let timeline = timeline_of(&history, number, bytes);
            let name = segment_name(SegmentName { timeline, number }, bytes);
            if let Ok(content) = fs::read(dir.join(name)) {
                return Some(content);
            }
            let fetch = archived_part(archive?, (timeline, number), bytes);
            Handle::current().block_on(fetch).map_err(|error| failure = Some(error)).ok()
        };
        let is_complete = run_blocking(|| trace.advance(end, segment));
        match failure {
            Some(error) => Err(error.into()),
            None => Ok(is_complete),
        }
    }

    /// Writes the current version of the page, if the copy and the WAL after it show which that is.
    pub async fn replace(&self, copy: &PageCopy, archive: Option<&Repository>) -> Result<Attempt> {
        let (control, block) = (&self.files.control, self.place.block);
        let (history, end) = self.written_position().await?;
        let (timeline, horizon) = copy.horizon;
        if control.state.is_standby() && (horizon > end || timeline > history.timeline) {
            return Ok(Attempt::Ahead);
        }
        let is_on_history = history.end_of(timeline).is_some_and(|last| horizon <= last.min(end));
        if copy.system_identifier != control.system_identifier || !is_on_history {
            return Ok(Attempt::NotCurrent("its copy belongs to another history"));
        }
        let first = usable(&copy.page, &self.stored, self.files.page_bytes());
        let first = first.filter(|page| self.files.is_intact(page, block));
        if let Some(page) = &first
            && page_lsn(page) <= BUILD_LSN
        {
            ensure!(!self.is_true(BUILDS_INDEX, &[]).await, "an index is being built");
        }
        let major = self.server.instance.installation.major;
        let mut trace = PageTrace::new(self.place.address(), control, major, copy.redo, first);
        // The second pass reads what was written during the first, so that the last one is short.
        for _ in 0..2 {
            if !self.follow(&mut trace, archive).await? {
                return Ok(Attempt::NotCurrent("the WAL after its copy is incomplete"));
            }
        }
        let page = trace.page().filter(|page| self.files.is_intact(page, block));
        let Some(page) = page.map(<[u8]>::to_vec) else {
            return Ok(Attempt::NotCurrent(
                "neither its copy nor an image in the WAL has the page's last change",
            ));
        };
        if has_later_change(&self.stored, &page, block, trace.position()) {
            return Ok(Attempt::NotCurrent("its copy is older than the damaged page"));
        }
        let writers = Vec::from_iter(open_writers(&page).iter().map(u32::to_string));
        if !writers.is_empty() && !trace.is_from_wal() {
            let is_running =
                self.is_true(IS_RUNNING, &[&format!("{{{}}}", writers.join(","))]).await;
            ensure!(!is_running, "a transaction that has changed the page is still open");
        }
        let (is_from_wal, kept) = (trace.is_from_wal(), self.keep()?);
        self.write(&page, trace).await?;
        Ok(Attempt::Written { is_from_wal, kept })
    }

    /// Whether a primary answers with true. Damage to a catalog can make every query fail.
    async fn is_true(&self, sql: &str, values: &[&str]) -> bool {
        let is_primary = self.files.control.state == ControlState::InProduction;
        let Some(session) = self.session.as_ref().filter(|_| is_primary) else { return false };
        session.texts(sql, values).await.is_ok_and(|rows| rows == [["t"]])
    }

    /// The server may write a newer version at any time, and the first write may overwrite that.
    /// So the page gets its checksum only when the WAL shows that this has not happened.
    async fn write(&self, page: &[u8], mut trace: PageTrace) -> Result<()> {
        let mut invalid = page.to_vec();
        invalid[CHECKSUM.start] ^= 0xFF;
        let (file, offset) = (self.open()?, self.files.offset(&self.place));
        let pause = timeout(STEP_WAIT, self.server.catch_up.pause()).await;
        let no_step_runs = pause.context("the agent is changing the server's state")?;
        self.overwrite(&file, &invalid)?;
        let followed = timeout(STEP_WAIT, self.follow(&mut trace, None)).await;
        followed.context("the server did not report its position")??;
        ensure!(trace.page() == Some(page), "the server changed the page during the repair");
        run_blocking(|| -> Result<()> {
            let mut present = vec![0; page.len()];
            file.read_exact_at(&mut present, offset)?;
            if present == invalid {
                file.write_all_at(&page[CHECKSUM], offset + CHECKSUM.start as u64)?;
            }
            Ok(())
        })?;
        drop(no_step_runs);
        self.verify(&file)
    }

    /// Empties a page of a free space map or a visibility map, as the server does when it reads
    /// one that is damaged. An empty page makes no claim, so it is correct at any time.
    pub async fn clear(&self) -> Result<String> {
        let (kept, file) = (self.keep()?, self.open()?);
        let pause = timeout(STEP_WAIT, self.server.catch_up.pause()).await;
        let no_step_runs = pause.context("the agent is changing the server's state")?;
        self.overwrite(&file, &vec![0; self.files.page_bytes()])?;
        drop(no_step_runs);
        self.verify(&file).map(|()| kept)
    }

    fn open(&self) -> Result<File> {
        let path = self.files.dir.join(self.place.file.path());
        let file = run_blocking(|| File::options().read(true).write(true).open(&path));
        file.with_context(|| format!("could not open {}", path.display()))
    }

    /// Writes the page, if the disk still has the damaged one.
    fn overwrite(&self, file: &File, page: &[u8]) -> Result<()> {
        ensure!(self.server.server_pid() == self.pid, "the server has stopped");
        run_blocking(|| -> Result<()> {
            let is_same = self.files.read(&self.place)? == self.stored;
            ensure!(is_same, "the server wrote the page during the repair");
            file.write_all_at(page, self.files.offset(&self.place)).context("could not write")
        })
    }

    fn verify(&self, file: &File) -> Result<()> {
        run_blocking(|| -> Result<()> {
            // Each open file gets its own report of a failed write, so the server gets one too.
            file.sync_data().context("could not sync the page")?;
            ensure!(
                !self.files.is_damaged(&self.place)?,
                "the page is still damaged after the write"
            );
            Ok(())
        })
    }

    /// Stores the damaged bytes durably. The result says where they are.
    fn keep(&self) -> Result<String> {
        let Stored::Bytes(bytes) = &self.stored else {
            return Ok("the damaged page could not be read".into());
        };
        let (dir, place) = (self.server.dir.root().join(KEPT_DIR), &self.place);
        let name = place.file.path().replace('/', "-");
        let path = dir.join(format!("{}-{name}-page-{}", clock::now_unix_ms(), place.block));
        let store = || -> std::io::Result<()> {
            create_private_dir(&dir)?;
            write_durably(&path, bytes, 0o600)?;
            File::open(self.server.dir.root())?.sync_all()?;
            let mut all: Vec<PathBuf> = fs::read_dir(&dir)?.flatten().map(|it| it.path()).collect();
            all.retain(|other| *other != path);
            all.sort_unstable();
            all.iter().rev().skip(KEPT_MAX - 1).try_for_each(fs::remove_file)
        };
        run_blocking(store).with_context(|| format!("could not write {}", path.display()))?;
        Ok(format!("the damaged bytes are in {}", path.display()))
    }
}

/// The page that a copy stands for. An empty or missing page may itself be damage, so it counts only
/// if the damaged page was not initialized either.
fn usable(copy: &[u8], stored: &Stored, page_bytes: usize) -> Option<Vec<u8>> {
    let count = |bytes: &[u8]| bytes.iter().filter(|byte| **byte != 0).count();
    if count(copy) > 0 {
        return Some(copy.to_vec());
    }
    let Stored::Bytes(damaged) = stored else { return None };
    let lacks_header = count(&damaged[..CHECKSUM.start]) + count(&damaged[12..16]) == 0;
    (lacks_header && count(damaged) <= page_bytes / 8).then(|| vec![0; page_bytes])
}

/// The transactions that have changed the rows of a heap page, unless a hint bit shows their end.
/// Replay sets no command IDs, so a statement of an open one would see its own changes.
fn open_writers(page: &[u8]) -> BTreeSet<u32> {
    const NORMAL_ITEM: u32 = 1;
    const XMIN_ENDED: u32 = 0x0300;
    /// The transaction has ended or has only locked the row, or the ID is that of a multixact.
    const XMAX_IGNORED: u32 = 0x1C80;
    let short =
        |at: usize| page.get(at..at + 2).map_or(0, |it| u32::from(it[0]) | u32::from(it[1]) << 8);
    let word = |at: usize| short(at) | short(at + 2) << 16;
    // Only a heap page has no special space.
    let items_end = if short(16) as usize == page.len() { short(12) as usize } else { 0 };
    let mut writers = BTreeSet::new();
    for item in (24..items_end).step_by(4).map(word).filter(|it| (it >> 15) & 3 == NORMAL_ITEM) {
        let row = (item & 0x7FFF) as usize;
        for (xid, ignored) in [(word(row), XMIN_ENDED), (word(row + 4), XMAX_IGNORED)] {
            if xid > 2 && short(row + 20) & ignored == 0 {
                writers.insert(xid);
            }
        }
    }
    writers
}

/// Whether the damaged page names a change that the copy lacks, because its source has lost a write.
/// An LSN after `end` is itself damaged, and so is one without which the page would be intact.
fn has_later_change(stored: &Stored, copy: &[u8], block: u32, end: Lsn) -> bool {
    let Stored::Bytes(damaged) = stored else { return false };
    let with_lsn_of_copy = [&copy[..CHECKSUM.start], &damaged[CHECKSUM.start..]].concat();
    let lsn = page_lsn(damaged);
    page_lsn(copy) < lsn && lsn <= end && !is_intact_page(&with_lsn_of_copy, block, true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use sempre_backup_postgres::set_page_checksum;

    fn page(lsn: u8) -> Vec<u8> {
        let mut page = vec![0; 8192];
        (page[4], page[12], page[15], page[17]) = (lsn, 24, 0x20, 0x20);
        set_page_checksum(&mut page, 1);
        page
    }

    fn with(mut page: Vec<u8>, at: usize, byte: u8) -> Stored {
        page[at] = byte;
        Stored::Bytes(page)
    }

    #[test]
    fn empty_copy_replaces_only_a_page_that_was_never_initialized() {
        let zeros = vec![0; 8192];
        for copy in [&zeros[..], &zeros[..0]] {
            assert_eq!(usable(copy, &with(zeros.clone(), 900, 1), 8192), Some(zeros.clone()));
            assert_eq!(usable(copy, &with(page(8), 900, 1), 8192), None);
            assert_eq!(usable(copy, &Stored::Unreadable, 8192), None);
        }
        assert_eq!(usable(&page(8), &Stored::Unreadable, 8192), Some(page(8)));
    }

    #[test]
    fn writers_of_a_heap_page_are_those_without_a_hint_bit() {
        for (special, flags, expected) in [
            (8192, 0, vec![70, 80]),
            (8192, 0x0100, vec![80]),
            (8192, 0x0800, vec![70]),
            (8176, 0, vec![]),
        ] {
            let mut page = vec![0; 8192];
            let fields: [(usize, u16); 6] = [
                (12, 28),
                (16, special),
                (24, 0x8000 + 8000),
                (8000, 70),
                (8004, 80),
                (8020, flags),
            ];
            for (at, value) in fields {
                page[at..at + 2].copy_from_slice(&value.to_le_bytes());
            }
            assert_eq!(Vec::from_iter(open_writers(&page)), expected);
        }
    }

    #[test]
    fn copy_is_refused_if_the_damaged_page_has_a_credible_later_lsn() {
        for (stored, is_refused) in [
            (with(page(8), 900, 1), false),
            (with(page(16), 900, 1), true),
            (with(page(200), 900, 1), false),
            (with(page(8), 4, 16), false),
        ] {
            assert_eq!(has_later_change(&stored, &page(8), 1, Lsn(100)), is_refused);
        }
    }
}
