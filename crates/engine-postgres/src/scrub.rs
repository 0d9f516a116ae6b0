//! Finds and repairs damaged pages of a PostgreSQL server.
//!
//! * `files`: the relation files and the reading of one page;
//! * `scan`: the steps of a scrub;
//! * `log`: the pages that the server's log names;
//! * `peer`: the copies of a page that members give each other;
//! * `repair` and `replace`: the proof that a copy is current, and the write (ADR 91).

mod files;
mod log;
mod peer;
mod repair;
mod replace;
mod scan;

pub(crate) use peer::PAGE;

use crate::PostgresServer;
use anyhow::{Context, Result};
use async_trait::async_trait;
use files::{DataFiles, Place, RelationFile};
use sempre_engine::{
    ClusterHandle,
    scrub::{Noticed, Position, Repair, Scanned, Scrubber},
};
use sempre_fs_util::{locked, run_blocking};
use sempre_model::{Condition, Warning, integrity::Damage};
use sempre_postgres::ControlState;
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, timeout};

/// The interval between two queries of the checksum failures. Each needs a login.
const COUNTER_INTERVAL: Duration = Duration::from_secs(15);
/// A page in the log explains the failures that are counted within this time. Statistics are delayed.
const EXPLAINS_FOR: Duration = Duration::from_secs(45);
/// A read beyond the end of a file is reported for this long, unless the file changes.
const SHORT_FILE_FOR: Duration = Duration::from_hours(24);
/// The time limit of a query whose result is optional.
const QUERY_LIMIT: Duration = Duration::from_secs(5);
/// The time of the last checksum failure. An old one must not start a scrub after each restart.
const LAST_FAILURE: &str = "SELECT max(checksum_last_failure) FROM pg_stat_database \
    WHERE checksum_last_failure > now() - interval '10 minutes'";
/// Whether the server has made no checkpoint since it began its recovery.
const IS_RECOVERED_ONLY_IN_MEMORY: &str =
    "SELECT checkpoint_time <= pg_postmaster_start_time() FROM pg_control_checkpoint()";
/// The table of a file, and the index if it is one. A TOAST table counts as the table that owns it.
const NAMES: &str = "SELECT format('%I.%I', n.nspname, t.relname), \
    CASE WHEN i.indrelid IS NOT NULL THEN quote_ident(c.relname) END \
    FROM pg_class c LEFT JOIN pg_index i ON i.indexrelid = c.oid \
    LEFT JOIN pg_class owner ON owner.reltoastrelid = coalesce(i.indrelid, c.oid) \
    JOIN pg_class t ON t.oid = coalesce(owner.oid, i.indrelid, c.oid) \
    JOIN pg_namespace n ON n.oid = t.relnamespace \
    WHERE c.oid = (SELECT pg_filenode_relation($1::oid, $2::oid))::oid";

/// The [`Scrubber`] of PostgreSQL.
pub(crate) struct PageScrubber {
    server: Arc<PostgresServer>,
    scan: scan::Scan,
    log: log::LogReader,
    repairs: repair::Repairs,
    /// When the counter was last read, and the time of the failure that it showed.
    counted: Option<Instant>,
    last_failure: String,
    /// When the log last named a page that was damaged.
    explained: Option<Instant>,
}

impl PageScrubber {
    pub(crate) fn new(server: Arc<PostgresServer>) -> Self {
        Self {
            server,
            scan: scan::Scan::default(),
            log: log::LogReader::default(),
            repairs: repair::Repairs::default(),
            counted: None,
            last_failure: String::new(),
            explained: None,
        }
    }

    /// Whether the server has counted a checksum failure since the last call.
    async fn has_new_failure(&mut self) -> bool {
        let is_due = self.counted.is_none_or(|at| at.elapsed() >= COUNTER_INTERVAL);
        if !is_due || !self.server.serves_pages() {
            return false;
        }
        self.counted = Some(Instant::now());
        let Some(last) = self.server.optional_value(LAST_FAILURE, &[]).await else { return false };
        let is_new = !last.is_empty() && last != self.last_failure;
        self.last_failure = last;
        is_new
    }

    /// Removes the suspects that a crash or a clone has torn. Recovery restores those in the
    /// server's buffers, and they reach the disk with the next checkpoint.
    async fn without_torn(&self, files: &DataFiles, suspects: Vec<Place>) -> Result<Vec<Place>> {
        let server = &*self.server;
        if !server.serves_pages() {
            let is_clean = files.control.state == ControlState::ShutDown
                && server.instance.backup_start().is_none();
            anyhow::ensure!(
                is_clean,
                "some pages fail their check, and the server's recovery may restore them; the scrub continues when the server runs"
            );
        } else if server.optional_value(IS_RECOVERED_ONLY_IN_MEMORY, &[]).await.as_deref()
            == Some("t")
        {
            server.flush_pages().await;
        }
        let files = server.data_files()?;
        run_blocking(|| files.confirm(suspects))
    }

    async fn add_names(&self, damage: &mut Damage) -> Result<()> {
        let server = &*self.server;
        let file = RelationFile::parse(&damage.file).context("not a relation file")?;
        let session = if file.database == 0 {
            server.session().await?
        } else {
            let sql = "SELECT datname FROM pg_database WHERE oid = $1::oid";
            let name = server.optional_value(sql, &[&file.database.to_string()]).await;
            let name = damage.database.insert(name.context("the database is not known")?);
            server.instance.session_of(&server.secrets()?.admin, name).await?
        };
        let (tablespace, number) = (file.tablespace.to_string(), file.relation.to_string());
        if let Some([table, index]) =
            session.texts(NAMES, &[&tablespace, &number]).await?.first().map(Vec::as_slice)
        {
            damage.table = Some(table.clone());
            damage.index = Some(index.clone()).filter(|index| !index.is_empty());
        }
        Ok(())
    }
}

impl PostgresServer {
    /// The relation files, with the present control file.
    fn data_files(&self) -> Result<DataFiles> {
        let control = run_blocking(|| self.instance.control_data())?;
        Ok(DataFiles { dir: self.instance.layout.data_dir.clone(), control })
    }

    /// The warning about a page that the server has recently read beyond the end of its file.
    pub(crate) fn short_file(&self) -> Option<Warning> {
        let (page, _) = locked(&self.between_jobs.absent_page)
            .clone()
            .filter(|(_, at)| at.elapsed() < SHORT_FILE_FOR)?;
        let (me, files) = (&self.instance.me, self.data_files().ok()?);
        let place = files.place_of(&page)?;
        run_blocking(|| files.ends_before(&place)).then(|| {
            Condition::DataFileShort.of(me).warning(
                format!("{me} could not read {page}, because the file ends before it"),
                "the file was truncated, so queries fail or return too few rows; or an index is damaged",
                format!("run `sempre compare`, and keep the data of the other members, which may have the rows that {me} lacks"),
            )
        })
    }

    /// Whether the server runs, and has reached a consistent state.
    fn serves_pages(&self) -> bool {
        let pid = self.server_pid();
        pid.is_some() && run_blocking(|| self.instance.is_ready(pid))
    }

    /// The first value of a query, unless it fails or takes long.
    async fn optional_value(&self, sql: &str, values: &[&str]) -> Option<String> {
        let query = async { self.session().await.ok()?.texts(sql, values).await.ok() };
        timeout(QUERY_LIMIT, query).await.ok()??.into_iter().flatten().next()
    }
}

#[async_trait]
impl Scrubber for PageScrubber {
    async fn has_checksums(&mut self) -> Result<bool> {
        Ok(self.server.data_files()?.control.data_checksums)
    }

    async fn scan(&mut self, from: &Position, budget_bytes: u64) -> Result<Scanned> {
        let (files, major) = (self.server.data_files()?, self.server.instance.installation.major);
        let (mut scanned, suspects) =
            run_blocking(|| self.scan.step(&files, major, from, budget_bytes))?;
        let suspects = run_blocking(|| files.confirm(suspects))?;
        if !suspects.is_empty() {
            let damaged = self.without_torn(&files, suspects).await?;
            scanned.damage = damaged.iter().map(Place::damage).collect();
        }
        Ok(scanned)
    }

    async fn noticed(&mut self) -> Result<Noticed> {
        // A failure is logged before it is counted, so the counter is read first.
        let has_new_failure = self.has_new_failure().await;
        let mentions = run_blocking(|| self.log.read(self.server.instance.log_files()));
        let mut damage = Vec::new();
        if !mentions.is_empty() {
            let files = self.server.data_files()?;
            let places = mentions.iter().flat_map(|mention| mention.places(&files)).collect();
            damage = run_blocking(|| files.confirm(places))?.iter().map(Place::damage).collect();
            let short = mentions.iter().filter(|mention| mention.is_short_read);
            let mut places = short.flat_map(|mention| mention.places(&files));
            if let Some(place) = run_blocking(|| places.find(|place| files.ends_before(place))) {
                let mut page = place.damage();
                self.name(&mut page).await;
                *locked(&self.server.between_jobs.absent_page) =
                    Some((page, std::time::Instant::now()));
            }
        }
        if !damage.is_empty() {
            self.explained = Some(Instant::now());
        }
        let is_explained = self.explained.is_some_and(|at| at.elapsed() < EXPLAINS_FOR);
        Ok(Noticed { damage, needs_scrub: has_new_failure && !is_explained })
    }

    async fn is_damaged(&mut self, damage: &Damage) -> Result<bool> {
        if !self.server.instance.layout.data_dir.join("PG_VERSION").try_exists()? {
            return Ok(false);
        }
        let files = self.server.data_files()?;
        match files.place_of(damage) {
            Some(place) => run_blocking(|| files.is_damaged(&place)),
            None => Ok(false),
        }
    }

    async fn name(&mut self, damage: &mut Damage) {
        if let Ok(Err(error)) = timeout(QUERY_LIMIT, self.add_names(damage)).await {
            tracing::debug!(%error, "could not find the table of a damaged page");
        }
    }

    async fn repair(&mut self, damage: &Damage, cluster: &ClusterHandle) -> Result<Repair> {
        self.repairs.repair(&self.server, damage, cluster).await
    }
}
