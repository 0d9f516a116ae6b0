//! Finds damaged pages in the InnoDB files of MariaDB, MySQL and NDB's SQL node.
//!
//! A report leads to a clone of the member. So a scrub reports a page only if it is in use, belongs
//! to a tablespace of the server, has no newer version in the buffer pool, and then fails again.
//! That excludes pages that are being written, and those that crash recovery has rebuilt in memory.

mod inventory;
mod log;
mod page;
mod tablespace;

use anyhow::{Context, Result, ensure};
use async_trait::async_trait;
use inventory::{Inventory, Places, decode, dictionary_name, table_of};
use log::{Hint, hint};
use sempre_engine::{
    Host,
    scrub::{
        Noticed, Position, Scanned, Scrubber,
        files::{self, LogReader, Part},
    },
};
use sempre_fs_util::{DirectBuffer, run_blocking};
use sempre_model::integrity::Damage;
use sempre_mysql::{Flavour, Instance, Rows, Session, quoted};
use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tablespace::Opened;
use tokio::time::{Instant, sleep, timeout};

/// How long a list of the files is used. A server can have very many.
const INVENTORY_LIFETIME: Duration = Duration::from_secs(60);
/// The limit for a query. One of them examines the whole buffer pool.
const QUERY_TIMEOUT: Duration = Duration::from_secs(120);
/// The limit for a login, and for the query that decodes a name.
const SHORT_TIMEOUT: Duration = Duration::from_secs(10);
/// A page must fail in this many further reads, with this pause, which outlasts a write.
const REREADS: usize = 2;
const REREAD_PAUSE: Duration = Duration::from_millis(20);

/// The checks of one server's InnoDB files.
pub struct InnodbScrubber {
    host: Arc<Host>,
    instance: Instance,
    log: LogReader,
    /// What the server said last. It still applies while the server is down.
    places: Places,
    /// The files, when they were listed, and the process ID of the server at that time.
    listed: Option<(Arc<Inventory>, Instant, Option<u32>)>,
    buffer: DirectBuffer,
}

impl InnodbScrubber {
    /// Creates the checks for the server of a member.
    pub fn new(host: Arc<Host>, instance: Instance) -> Self {
        let log = LogReader::new(&instance.layout.log_file);
        Self {
            host,
            instance,
            log,
            places: Places::default(),
            listed: None,
            buffer: DirectBuffer::default(),
        }
    }

    async fn session(&self) -> Result<Session> {
        ensure!(self.host.is_running(), "the server is not running");
        let password = self.host.secrets()?.admin;
        let session = timeout(SHORT_TIMEOUT, self.instance.session(&password)).await;
        Ok(session.context("the server does not accept a connection")??)
    }

    async fn query(&self, statement: &str) -> Result<Rows> {
        let mut session = self.session().await?;
        let rows = timeout(QUERY_TIMEOUT, session.query(statement)).await;
        let rows = rows.context("the server does not answer")?;
        session.close().await;
        Ok(rows?)
    }

    /// The first column of the result.
    async fn column(&self, statement: &str) -> Result<Vec<String>> {
        let rows = self.query(statement).await?.rows;
        Ok(rows.into_iter().filter_map(|row| row.into_iter().next().flatten()).collect())
    }

    async fn ask_for_places(&self) -> Result<Places> {
        let settings = "SELECT @@innodb_data_home_dir AS home, @@innodb_data_file_path AS files, @@innodb_undo_directory AS undo_dir";
        let settings = self.query(settings).await?;
        let files = settings.get("files").split(';').filter_map(|file| file.split(':').next());
        let files = files.filter(|file| !file.is_empty());
        let system = files.map(|file| Path::new(settings.get("home")).join(file)).collect();
        let others = match self.instance.flavour() {
            // It lists only the tablespaces that it has opened.
            Flavour::Mariadb => Vec::new(),
            Flavour::Mysql => {
                let all = "SELECT FILE_NAME FROM information_schema.FILES WHERE ENGINE = 'InnoDB' AND FILE_TYPE <> 'TEMPORARY'";
                self.column(all).await?
            }
        };
        let others = others.into_iter().map(PathBuf::from).collect();
        Ok(Places { system, undo_dir: settings.get("undo_dir").into(), others })
    }

    /// Lists the files without the server.
    fn list(&self) -> Result<Arc<Inventory>> {
        let (flavour, data_dir) = (self.instance.flavour(), &self.instance.layout.data_dir);
        let inventory = run_blocking(|| Inventory::list(flavour, data_dir, &self.places));
        Ok(Arc::new(inventory.context("cannot list the InnoDB files")?))
    }

    /// The last list of the files, if it is recent and the server has not restarted.
    fn recent_inventory(&self) -> Option<Arc<Inventory>> {
        let (inventory, at, pid) = self.listed.as_ref()?;
        (at.elapsed() < INVENTORY_LIFETIME && *pid == self.host.server_pid())
            .then(|| inventory.clone())
    }

    /// Lists the files of a server that accepts connections, and so has finished its recovery.
    async fn refresh_inventory(&mut self) -> Result<Arc<Inventory>> {
        let pid = self.host.server_pid();
        self.places = self.ask_for_places().await?;
        let inventory = self.list()?;
        self.listed = Some((inventory.clone(), Instant::now(), pid));
        Ok(inventory)
    }

    /// Whether the file belongs to the server. A user can leave others in its directories.
    async fn is_in_use(&self, inventory: &Inventory, file: &str) -> Result<bool> {
        if inventory.is_internal(file) {
            return Ok(true);
        }
        if self.instance.flavour() == Flavour::Mysql {
            return Ok(self.places.others.iter().any(|path| inventory.name_of(path) == file));
        }
        let Some((database, name)) = dictionary_name(file) else { return Ok(false) };
        let name = quoted(&format!("{database}/{name}"));
        let table =
            format!("SELECT 1 FROM information_schema.INNODB_SYS_TABLES WHERE NAME = {name}");
        Ok(!self.column(&table).await?.is_empty())
    }

    /// Keeps the suspects of one file that are damaged.
    async fn confirm(&mut self, inventory: &Inventory, suspects: &[Damage]) -> Result<Vec<Damage>> {
        let (file, mut suspects) = (&suspects[0].file, suspects.to_vec());
        if !self.is_in_use(inventory, file).await? {
            return Ok(Vec::new());
        }
        let path = self.instance.layout.data_dir.join(file);
        let id = match run_blocking(|| inventory.open(file))?.0 {
            Opened::Readable(space) => Some(space.id()),
            _ => run_blocking(|| tablespace::id_of(&path)),
        };
        if let Some(id) = id {
            // MariaDB uses the values up to 2 for pages that it need not write.
            let dirty = format!(
                "SELECT PAGE_NUMBER FROM information_schema.INNODB_BUFFER_PAGE WHERE SPACE = {id} AND OLDEST_MODIFICATION > 2"
            );
            let dirty = self.column(&dirty).await?;
            let dirty: BTreeSet<u64> = dirty.iter().filter_map(|page| page.parse().ok()).collect();
            suspects.retain(|suspect| suspect.page.is_none_or(|page| !dirty.contains(&page)));
        }
        self.reread(inventory, file, suspects).await
    }

    /// Keeps the suspects of one file that fail in each further read.
    async fn reread(
        &mut self,
        inventory: &Inventory,
        file: &str,
        mut suspects: Vec<Damage>,
    ) -> Result<Vec<Damage>> {
        for round in 0..REREADS {
            if round > 0 && !suspects.is_empty() {
                sleep(REREAD_PAUSE).await;
            }
            suspects = run_blocking(|| still_failing(inventory, file, suspects, &mut self.buffer))
                .with_context(|| format!("cannot verify {file}"))?;
        }
        Ok(suspects)
    }

    /// The database and the table of a file, as the server decodes them.
    async fn ask_for_name(&self, file: &str) -> Option<(String, String)> {
        let (database, table) = table_of(file)?;
        let statement = match self.instance.flavour() {
            Flavour::Mariadb => {
                let [database, table] = [database, table]
                    .map(|name| format!("CONVERT(_filename {} USING utf8mb4)", quoted(name)));
                format!("SELECT {database} AS db, {table} AS name")
            }
            // The views of InnoDB's tables would open them, and a damaged page aborts MySQL.
            Flavour::Mysql => format!(
                "SELECT SUBSTRING_INDEX(NAME, '/', 1) AS db, SUBSTRING_INDEX(SUBSTRING(NAME, \
                 LOCATE('/', NAME) + 1), '#p#', 1) AS name FROM \
                 information_schema.INNODB_TABLESPACES_BRIEF WHERE SPACE_TYPE = 'Single' AND PATH \
                 IN ({}, {})",
                quoted(file),
                quoted(&format!("./{file}"))
            ),
        };
        let rows = timeout(SHORT_TIMEOUT, self.query(&statement)).await.ok()?.ok()?;
        (!rows.get("name").is_empty()).then(|| (rows.get("db").into(), rows.get("name").into()))
    }
}

/// Verifies a part of a file. Its damage is not confirmed yet.
fn verify(
    inventory: &Inventory,
    file: &str,
    (offset, budget_bytes): (u64, u64),
    buffer: &mut DirectBuffer,
) -> Result<Part> {
    let (space, index) = match inventory.open(file)? {
        (Opened::Readable(space), index) => (space, index),
        (Opened::DamagedHeader, 0) => {
            return Ok(Part { damage: vec![Damage::new(file, Some(0))], ..Part::default() });
        }
        _ => return Ok(Part::default()),
    };
    let (all, page_bytes) = (space.pages_of(index), space.page_bytes());
    let start = all.end.min(all.start + offset / page_bytes);
    let end = all.end.min(start + budget_bytes.div_ceil(page_bytes));
    let failing = space.failing(start..end, buffer)?;
    Ok(Part {
        next: (end < all.end).then_some((end - all.start) * page_bytes),
        bytes: (end - start) * page_bytes,
        damage: failing.into_iter().map(|page| Damage::new(file, Some(page))).collect(),
    })
}

/// Opens the file again, because it may have been replaced, and keeps the suspects that fail.
fn still_failing(
    inventory: &Inventory,
    file: &str,
    suspects: Vec<Damage>,
    buffer: &mut DirectBuffer,
) -> Result<Vec<Damage>> {
    let (opened, mut failing) = (inventory.open(file)?.0, Vec::new());
    for suspect in suspects {
        let fails = match (&opened, suspect.page) {
            (Opened::DamagedHeader, _) => true,
            (Opened::Readable(space), Some(page)) => space.fails(page, buffer)?,
            _ => false,
        };
        failing.extend(fails.then_some(suspect));
    }
    Ok(failing)
}

/// The pages that the hints name, and whether some place is unknown.
fn locate(inventory: &Inventory, hints: &BTreeSet<Hint>) -> Noticed {
    let (mut noticed, mut ids) = (Noticed::default(), None);
    for hint in hints {
        let place = match hint {
            Hint::File(path, page) => Some((inventory.name_of(Path::new(path)), *page)),
            Hint::Tablespace(id, page) => {
                let ids = ids.get_or_insert_with(|| inventory.by_id());
                ids.get(id).map(|file| ((*file).to_owned(), *page))
            }
            Hint::Unknown => None,
        };
        match place.filter(|(file, _)| inventory.sizes.contains_key(file)) {
            Some((file, page)) => {
                noticed.damage.push(Damage::new(inventory.file_of_page(&file, page), Some(page)));
            }
            None => noticed.needs_scrub = true,
        }
    }
    noticed
}

#[async_trait]
impl Scrubber for InnodbScrubber {
    async fn has_checksums(&mut self) -> Result<bool> {
        if !self.host.has_database() {
            return Ok(true);
        }
        Ok(!self.query("SELECT @@innodb_checksum_algorithm").await?.value().ends_with("none"))
    }

    async fn scan(&mut self, from: &Position, budget_bytes: u64) -> Result<Scanned> {
        if !self.host.has_database() {
            return Ok(Scanned::default());
        }
        let inventory = match self.recent_inventory() {
            Some(inventory) if *from != Position::default() => inventory,
            _ => self.refresh_inventory().await?,
        };
        let mut scanned = run_blocking(|| {
            files::scan(&inventory.sizes, from, budget_bytes, |file, offset, budget| {
                verify(&inventory, file, (offset, budget), &mut self.buffer)
            })
        })?;
        let suspects = std::mem::take(&mut scanned.damage);
        let by_file: Vec<&[Damage]> = suspects.chunk_by(|a, b| a.file == b.file).collect();
        for suspects in by_file {
            scanned.damage.extend(self.confirm(&inventory, suspects).await?);
        }
        Ok(scanned)
    }

    async fn noticed(&mut self) -> Result<Noticed> {
        let is_old = self.log.is_at_start();
        let hints: BTreeSet<Hint> =
            run_blocking(|| self.log.read().map(|text| text.lines().filter_map(hint).collect()))?;
        if hints.is_empty() {
            return Ok(Noticed::default());
        }
        if let Ok(places) = self.ask_for_places().await {
            self.places = places;
        }
        let inventory = self.list()?;
        let mut noticed = run_blocking(|| locate(&inventory, &hints));
        // Otherwise an old message would cause a scrub at each start of the agent.
        noticed.needs_scrub &= !is_old;
        Ok(noticed)
    }

    async fn is_damaged(&mut self, damage: &Damage) -> Result<bool> {
        let inventory = match self.recent_inventory() {
            Some(inventory) => inventory,
            None => match self.refresh_inventory().await {
                Ok(inventory) => inventory,
                Err(_) => self.list()?,
            },
        };
        Ok(!self.reread(&inventory, &damage.file, vec![damage.clone()]).await?.is_empty())
    }

    async fn name(&mut self, damage: &mut Damage) {
        let Some((database, table)) = table_of(&damage.file) else { return };
        let mut names = (decode(database), decode(table));
        if names.0.contains('@') || names.1.contains('@') {
            names = self.ask_for_name(&damage.file).await.unwrap_or(names);
        }
        // A general tablespace can have any path, and it is in no database.
        let is_external = Path::new(&damage.file).is_absolute();
        if !is_external || self.instance.layout.data_dir.join(database).is_dir() {
            (damage.database, damage.table) = (Some(names.0), Some(names.1));
        }
    }
}
