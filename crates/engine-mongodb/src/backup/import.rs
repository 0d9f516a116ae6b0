//! Copies collections from a private server into the running cluster, under a new name.
//!
//! Each collection is filled as a temporary collection, and renamed when all are complete. A rename
//! never overwrites, and MongoDB drops temporary collections when a primary is elected.

use super::{
    MongoServer,
    catalog::{BUCKETS, Collection, collections, databases},
    extract::INTERNAL,
};
use crate::{
    Connection,
    client::{flag, text},
    cursor::{Cursor, Inserter},
};
use anyhow::{Context, Result, ensure};
use bson::{Binary, Document, doc, spec::BinarySubtype};

/// The first releases of 7.0 replace an empty timestamp in an inserted document.
const KEEPS_EMPTY_TIMESTAMPS: u32 = 70_013;
/// The characters that MongoDB forbids in the name of a database, and the limit of its length.
const NOT_IN_DATABASE: [char; 7] = ['/', '\\', '.', ' ', '"', '$', '\0'];
const DATABASE_MAX: usize = 63;
const NAMESPACE_MAX: usize = 255;
/// The option of an index or a collection with which MongoDB deletes old documents.
const TTL: &str = "expireAfterSeconds";

/// A checked destination in the cluster. Dropping it drops the collections of an unfinished copy.
pub struct Import {
    server: MongoServer,
    primary: Connection,
    database: String,
    /// The new name of the only collection. `None` if the database is new.
    collection: Option<String>,
    /// The collections that this import has created.
    created: Vec<String>,
}

impl Import {
    /// Refuses a name that is invalid or taken.
    pub async fn check(
        server: &MongoServer,
        database: &str,
        table: Option<&str>,
        name: &str,
    ) -> Result<Self> {
        let (database, collection) = match table {
            Some(_) => (database, Some(name)),
            None => (name, None),
        };
        check_names(database, collection)?;
        let mut primary = server.primary().await?;
        let hello = primary.admin(doc! { "hello": 1 }).await?;
        ensure!(
            flag(&hello, "isWritablePrimary"),
            "the cluster has no primary that accepts writes"
        );
        let (database, collection) = (database.to_owned(), collection.map(str::to_owned));
        let server = server.clone();
        let mut import = Self { server, primary, database, collection, created: Vec::new() };
        import.refuse_taken().await?;
        import.primary.remove_timeout();
        Ok(import)
    }

    async fn refuse_taken(&mut self) -> Result<()> {
        let database = &self.database;
        match &self.collection {
            Some(name) => {
                let all = collections(&mut self.primary, database).await?;
                ensure!(
                    all.iter().all(|other| other.name != *name),
                    "the collection {database}.{name} already exists. Choose another name"
                );
            }
            None => {
                let all = databases(&mut self.primary).await?;
                ensure!(
                    all.iter().all(|other| !other.eq_ignore_ascii_case(database)),
                    "the database {database} already exists. Choose another name"
                );
            }
        }
        Ok(())
    }

    /// Copies the collections.
    pub async fn run(
        mut self,
        source: &mut Connection,
        selected: &[Collection],
        notes: &mut Vec<String>,
    ) -> Result<()> {
        // The replay may have taken long.
        self.refuse_taken().await?;
        self.copy_all(source, selected, notes).await?;
        self.created.clear();
        Ok(())
    }

    /// Runs a command in the destination's database.
    async fn write(&mut self, mut command: Document) -> Result<()> {
        command.insert("writeConcern", doc! { "w": "majority" });
        self.primary.run(&self.database, command).await.map(drop)
    }

    async fn copy_all(
        &mut self,
        source: &mut Connection,
        selected: &[Collection],
        notes: &mut Vec<String>,
    ) -> Result<()> {
        let mut renames = Vec::new();
        for from in selected {
            let name = self.collection.clone().unwrap_or_else(|| from.name.clone());
            // A view and a time series cannot be renamed, and no collection can become `system.js`.
            let is_temporary = from.kind == "collection" && name != "system.js";
            let filled = match is_temporary {
                true => format!("tmp.sempre_restore_{:016x}", rand::random::<u64>()),
                false => name.clone(),
            };
            self.create(source, from, &filled, is_temporary).await?;
            if from.kind == "view" {
                continue;
            }
            let guard = self.guard(&filled).await?;
            self.copy_documents(source, from, &filled, &guard).await?;
            let indexes = self.copy_indexes(source, from, &filled, &guard).await?;
            for spec in indexes.iter().chain([&from.options]) {
                let Some(seconds) = spec.get(TTL) else { continue };
                let of = spec.get_str("name").map(|index| format!("the index {index} of "));
                notes.push(format!(
                    "the TTL of {}{}.{name} was left out, because it would delete restored \
                     documents; `collMod` sets {TTL} to {seconds} again",
                    of.unwrap_or_default(),
                    self.database
                ));
            }
            renames.extend(is_temporary.then_some((filled, name)));
        }
        for (temporary, name) in renames {
            let [from, to] = [&temporary, &name].map(|name| format!("{}.{name}", self.database));
            let rename = doc! { "renameCollection": from, "to": to, "writeConcern": { "w": 1 } };
            self.primary.admin(rename).await?;
            self.created.retain(|created| *created != temporary);
            self.created.push(name);
        }
        // A majority that has this entry has all earlier ones.
        let note = doc! { "msg": "sempre restore" };
        let wait = doc! { "appendOplogNote": 1, "data": note, "writeConcern": { "w": "majority" } };
        self.primary.admin(wait).await.map(drop)
    }

    async fn create(
        &mut self,
        source: &mut Connection,
        from: &Collection,
        name: &str,
        is_temporary: bool,
    ) -> Result<()> {
        let mut create = doc! { "create": name };
        create.extend(from.options.clone());
        create.remove(TTL);
        if is_temporary {
            // Only `applyOps` accepts this option.
            create.insert("temp", true);
            // By default, `applyOps` builds an old kind of index, without the collation.
            let is_id =
                |index: &Document| text(index, "name") == "_id_" && !flag(index, "clustered");
            if let Some(index) = from.indexes(source).await?.into_iter().find(is_id) {
                create.insert("idIndex", index);
            }
            let operation =
                doc! { "op": "c", "ns": format!("{}.$cmd", self.database), "o": create };
            self.created.push(name.to_owned());
            return self.write(doc! { "applyOps": [operation] }).await;
        }
        // `create` succeeds if the name exists with the same options.
        let all = collections(&mut self.primary, &self.database).await?;
        ensure!(all.iter().all(|other| other.name != name), "{name} was created meanwhile");
        if let Ok(series) = create.get_document_mut("timeseries")
            && series.contains_key("granularity")
        {
            series.remove("bucketMaxSpanSeconds");
        }
        self.write(create).await?;
        self.created.push(name.to_owned());
        Ok(())
    }

    /// The field that keeps a write from creating the collection again after it was dropped.
    async fn guard(&mut self, name: &str) -> Result<Document> {
        let all = collections(&mut self.primary, &self.database).await?;
        let found = all.into_iter().find(|collection| collection.name == name);
        let bytes = found.with_context(|| format!("{name} was dropped during the copy"))?.uuid;
        Ok(match bytes.is_empty() {
            true => doc! {},
            false => doc! { "collectionUUID": Binary { subtype: BinarySubtype::Uuid, bytes } },
        })
    }

    async fn copy_documents(
        &mut self,
        source: &mut Connection,
        from: &Collection,
        name: &str,
        guard: &Document,
    ) -> Result<()> {
        let prefix = if from.kind == "timeseries" { BUCKETS } else { "" };
        let mut insert = doc! {
            "insert": format!("{prefix}{name}"), "bypassDocumentValidation": true,
            "writeConcern": { "w": "majority" },
        };
        if self.server.version_num >= KEEPS_EMPTY_TIMESTAMPS {
            insert.insert("bypassEmptyTsReplacement", true);
        }
        insert.extend(guard.clone());
        let mut inserter = Inserter::new(&self.database, insert);
        let find = doc! { "find": format!("{prefix}{}", from.name), "noCursorTimeout": true };
        let mut cursor = Cursor::open(source, &from.database, find).await?;
        while let Some(document) = cursor.next(source).await? {
            inserter.push(&mut self.primary, &document).await?;
        }
        inserter.flush(&mut self.primary).await
    }

    async fn copy_indexes(
        &mut self,
        source: &mut Connection,
        from: &Collection,
        name: &str,
        guard: &Document,
    ) -> Result<Vec<Document>> {
        let mut indexes = from.indexes(source).await?;
        indexes.retain(|index| text(index, "name") != "_id_" && !flag(index, "clustered"));
        if from.options.contains_key("collation") {
            // An index without a collation would get that of the collection.
            for index in indexes.iter_mut().filter(|index| !index.contains_key("collation")) {
                index.insert("collation", doc! { "locale": "simple" });
            }
        }
        if !indexes.is_empty() {
            let mut specs = indexes.clone();
            specs.iter_mut().for_each(|spec| drop(spec.remove(TTL)));
            // By default, the build waits for every voting member, also for one that is down.
            let mut command =
                doc! { "createIndexes": name, "indexes": specs, "commitQuorum": "majority" };
            command.extend(guard.clone());
            self.write(command).await?;
        }
        Ok(indexes)
    }
}

impl Drop for Import {
    fn drop(&mut self) {
        if self.created.is_empty() {
            return;
        }
        let (server, database, created) = (&self.server, &self.database, &self.created);
        // The import's own connection may be in the middle of a command.
        let drop_all = async {
            let mut primary = server.primary().await?;
            for name in created {
                primary.run(database, doc! { "drop": name }).await?;
            }
            anyhow::Ok(())
        };
        let run = || {
            tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(drop_all)
        };
        if let Ok(Err(error)) = std::thread::scope(|scope| scope.spawn(run).join()) {
            let names = created.join(", ");
            tracing::warn!(
                "drop these collections of {database} if they exist: {names} ({error:#})"
            );
        }
    }
}

fn check_names(database: &str, collection: Option<&str>) -> Result<()> {
    ensure!(
        (1..=DATABASE_MAX).contains(&database.len())
            && !database.contains(NOT_IN_DATABASE)
            && !INTERNAL.iter().any(|name| name.eq_ignore_ascii_case(database)),
        "`{database}` is not a valid name for a database. Use at most {DATABASE_MAX} bytes, without spaces and any of /\\.\"$"
    );
    let Some(name) = collection else { return Ok(()) };
    ensure!(
        !name.is_empty()
            && database.len() + name.len() < NAMESPACE_MAX
            && !name.contains(['$', '\0'])
            && !name.starts_with('.')
            && !name.starts_with("system."),
        "`{name}` is not a valid name for a collection. It must not contain $, or begin with a dot or with `system.`"
    );
    Ok(())
}
