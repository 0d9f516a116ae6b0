//! Finds damaged blocks in MongoDB's files.
//!
//! The server aborts when it reads a damaged block, and its cache hides others, so the agent reads
//! the files itself. It verifies the blocks of the last checkpoint, which WiredTiger never
//! overwrites, and repeats a step if the server has completed another checkpoint meanwhile. The
//! page of a [`Damage`] is the offset of the block, as in the server's log.

mod block;
mod checkpoint;

use crate::{
    Server,
    client::{documents, text},
    cursor::Cursor,
};
use anyhow::{Context, Result, bail};
use async_trait::async_trait;
use bson::{Document, doc};
use checkpoint::{Checkpoint, UnknownFormat, read_turtle};
use sempre_engine::scrub::{
    Noticed, Position, Scanned, Scrubber,
    files::{self, LogReader, number_after},
};
use sempre_fs_util::run_blocking;
use sempre_model::integrity::Damage;
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::time::timeout;

/// How often a step is tried. A server completes a checkpoint once a minute by default.
const ATTEMPTS: usize = 5;
/// The limit for a login, and for the search of a file in the catalog.
const SERVER_TIMEOUT: Duration = Duration::from_secs(10);

/// The checks of one server's files.
pub struct BlockScrubber {
    server: Arc<Server>,
    log: LogReader,
    checkpoint: Option<Checkpoint>,
    /// The process ID of the server that is known to have finished its recovery.
    recovered: Option<u32>,
}

impl BlockScrubber {
    pub fn new(server: Arc<Server>) -> Self {
        Self { log: LogReader::new(&server.log_file), server, checkpoint: None, recovered: None }
    }

    /// Runs `work` on the last checkpoint. Returns `None` if there is no database. A result for
    /// which `is_clean` is false counts only if that checkpoint is still the last one afterwards.
    fn on_checkpoint<T>(
        &mut self,
        work: impl Fn(&Checkpoint) -> Result<T>,
        is_clean: impl Fn(&T) -> bool,
    ) -> Result<Option<T>> {
        let data_dir = self.server.dir.data();
        for _ in 0..ATTEMPTS {
            let Some(turtle) = read_turtle(&data_dir)? else { return Ok(None) };
            let checkpoint = match self.checkpoint.take().filter(|it| it.is_last(&turtle)) {
                Some(checkpoint) => Ok(checkpoint),
                None => Checkpoint::read(&data_dir, &turtle),
            };
            let is_last = || read_turtle(&data_dir).map(|now| now.as_ref() == Some(&turtle));
            // Metadata that was read during a change may lack files.
            if !is_last()? {
                continue;
            }
            let result = work(self.checkpoint.insert(checkpoint?));
            if result.as_ref().is_ok_and(&is_clean) || is_last()? {
                return result.map(Some);
            }
        }
        bail!("the server completes checkpoints faster than its files can be verified")
    }

    /// Fails until the server accepts connections. Its crash recovery can reuse blocks of the
    /// checkpoint that the files still name.
    async fn expect_recovered(&mut self) -> Result<()> {
        let pid = self.server.server_pid().context("the server is not running")?;
        if self.recovered != Some(pid) {
            let session = timeout(SERVER_TIMEOUT, self.server.session()).await;
            session.context("the server does not accept a connection")??;
            self.recovered = Some(pid);
        }
        Ok(())
    }

    /// The catalog entry of the collection that has this file, or an index in it.
    async fn find_in_catalog(&self, ident: &str) -> Result<Option<Document>> {
        let mut connection = self.server.session().await?;
        let command = doc! {
            "aggregate": 1,
            "pipeline": [
                { "$listCatalog": {} },
                { "$project": {
                    "db": 1, "name": 1, "ident": 1, "indexes": { "$objectToArray": "$idxIdent" },
                } },
                { "$match": { "$or": [{ "ident": ident }, { "indexes.v": ident }] } },
            ],
            "cursor": {},
        };
        Ok(Cursor::all(&mut connection, "admin", command).await?.pop())
    }
}

/// Whether the log entry is WiredTiger's error about a damaged file.
fn reports_damage(line: &str) -> bool {
    // The fields before `attr` have no text of a user.
    line.split_once("\"attr\"").is_some_and(|(head, rest)| {
        head.contains("\"s\":\"E\"")
            && head.contains("\"c\":\"WT")
            && ["checksum error", "corrupt"].iter().any(|words| rest.contains(words))
    })
}

/// The block that such an error names.
fn block_in(line: &str) -> Option<Damage> {
    let (before, after) = line.split_once("read checksum error")?;
    let name = before.rsplit_once(".wt: ")?.0.rsplit([':', ' ', '"']).next()?;
    Some(Damage::new(format!("{name}.wt"), Some(number_after(after, "at offset ")?)))
}

#[async_trait]
impl Scrubber for BlockScrubber {
    async fn has_checksums(&mut self) -> Result<bool> {
        // Otherwise every clone would wait for a scrub that cannot succeed.
        match run_blocking(|| self.on_checkpoint(|_| Ok(()), |_| true)) {
            Err(error) if error.is::<UnknownFormat>() => Ok(false),
            read => read.map(|_| true),
        }
    }

    async fn scan(&mut self, from: &Position, budget_bytes: u64) -> Result<Scanned> {
        if !self.server.has_database() {
            return Ok(Scanned::default());
        }
        self.expect_recovered().await?;
        let step = |checkpoint: &Checkpoint| {
            files::scan(&checkpoint.sizes, from, budget_bytes, |file, offset, budget| {
                checkpoint.verify(file, offset, budget)
            })
        };
        let scanned = run_blocking(|| self.on_checkpoint(step, |it| it.damage.is_empty()))?;
        scanned.context("the data directory has no checkpoint")
    }

    async fn noticed(&mut self) -> Result<Noticed> {
        if !self.server.has_database() {
            return Ok(Noticed::default());
        }
        // Otherwise an old message would cause a scrub at each start of the agent.
        let is_old = self.log.is_at_start();
        let log = run_blocking(|| self.log.read())?;
        let errors: Vec<&str> = log.lines().filter(|line| reports_damage(line)).collect();
        let blocks: BTreeSet<Damage> = errors.iter().copied().filter_map(block_in).collect();
        let needs_scrub = !is_old && blocks.is_empty() && !errors.is_empty();
        Ok(Noticed { damage: blocks.into_iter().collect(), needs_scrub })
    }

    async fn is_damaged(&mut self, damage: &Damage) -> Result<bool> {
        let Some(offset) = damage.page else { return Ok(false) };
        let check = |checkpoint: &Checkpoint| checkpoint.is_damaged(&damage.file, offset);
        Ok(run_blocking(|| self.on_checkpoint(check, |is_damaged| !is_damaged))? == Some(true))
    }

    async fn name(&mut self, damage: &mut Damage) {
        let ident = damage.file.trim_end_matches(".wt").to_owned();
        // The other files are the server's own. If it read a damaged catalog, it would abort.
        if !ident.contains("collection") && !ident.contains("index") {
            return;
        }
        let Ok(Ok(Some(entry))) = timeout(SERVER_TIMEOUT, self.find_in_catalog(&ident)).await
        else {
            return;
        };
        damage.database = Some(text(&entry, "db").to_owned());
        damage.table = Some(text(&entry, "name").to_owned());
        let index = documents(&entry, "indexes").find(|it| text(it, "v") == ident);
        damage.index = index.map(|index| text(index, "k").to_owned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_error_of_wiredtiger_names_a_block() {
        let attr = concat!(
            r#""attr":{"message":{"msg":"__wti_block_read_off:279:d/collection-7-15.wt: "#,
            "potential hardware corruption, read checksum error for 8192B block at offset 4096: ",
            r#"calculated block checksum of 0x1 doesn't match"}}"#
        );
        let error = format!(r#"{{"s":"E",  "c":"WT",  "msg":"WiredTiger error message",{attr}}}"#);
        assert!(reports_damage(&error));
        assert_eq!(block_in(&error), Some(Damage::new("d/collection-7-15.wt", Some(4096))));
        let query = format!(r#"{{"s":"I",  "c":"COMMAND",  "msg":"Slow query",{attr}}}"#);
        assert!(!reports_damage(&query));
    }
}
