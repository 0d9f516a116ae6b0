//! Fills a database with bulk data and with many small tables, and computes checksums of all tables.
//!
//! A bulk row has about 1 kB, of which a quarter is incompressible. SQL servers generate the rows
//! themselves.

use crate::{
    client::{CONNECT_TIMEOUT, Target},
    engine::Engine,
    mongodb::client::{Client, Request},
    probe,
    rig::Rig,
};
use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use serde_json::json;
use std::{
    collections::BTreeSet,
    hash::{DefaultHasher, Hash, Hasher},
};

/// The table that is created last.
pub const MARKER: &str = "loaded";
/// The number of concurrent sessions. Each fills a table of its own.
const LOADERS: u64 = 2;
const ROWS_PER_MB: u64 = 1_024;
/// The constant characters that follow the 512 random hexadecimal digits of a row.
const PADDING: usize = 448;

/// A pseudorandom number that depends only on `key`.
pub(crate) fn hash(key: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    hasher.finish()
}

/// Loads the data on `primary`. With MariaDB and MySQL they bypass the binary log, so the other
/// members must join afterwards.
pub async fn load(rig: &dyn Rig, primary: &str, megabytes: u64, tables: u64) -> Result<()> {
    let (base, target) = (rig.base(), rig.direct(primary));
    if base.engine == Engine::Mongodb {
        return load_documents(rig, primary, megabytes, tables).await;
    }
    let engine = base.engine;
    let task = async move {
        let loaders = (0..LOADERS).map(|n| execute(&target, share(engine, n, megabytes, tables)));
        try_join_all(loaders.collect::<Vec<_>>()).await?;
        execute(&target, vec![format!("create table {MARKER} (id int primary key)")]).await
    };
    base.app.run(task).await.context("could not load the data")
}

/// The statements of one loader.
fn share(engine: Engine, loader: u64, megabytes: u64, tables: u64) -> Vec<String> {
    let numbers = Vec::from_iter((0..ROWS_PER_MB).map(|n| format!("({n})"))).join(",");
    let mut statements = vec![
        format!("create table numbers_{loader} (n int primary key)"),
        format!("insert into numbers_{loader} values {numbers}"),
        format!("create table bulk_{loader} (id bigint primary key, payload varchar(1000))"),
    ];
    if engine == Engine::Postgresql {
        // Old data need no VACUUM. It would write them again, and only in a run that lasts minutes.
        statements.push(format!("alter table bulk_{loader} set (autovacuum_enabled = off)"));
    }
    let is_own = |number: &u64| number % LOADERS == loader;
    for first in (0..megabytes).filter(is_own).map(|megabyte| megabyte * ROWS_PER_MB) {
        let random = match engine {
            Engine::Postgresql => {
                let part = |part| format!("sha512(int8send(({first}::bigint + n) * 4 + {part}))");
                format!("encode({}, 'hex')", Vec::from_iter((0..4).map(part)).join(" || "))
            }
            _ => "hex(random_bytes(256))".into(),
        };
        statements.push(format!(
            "insert into bulk_{loader} select {first} + n, concat({random}, repeat('-', {PADDING})) \
             from numbers_{loader}"
        ));
    }
    for table in (0..tables).filter(is_own) {
        statements.push(format!("create table small_{table} (id int primary key, v int)"));
        statements.push(format!("insert into small_{table} values (1, {table})"));
    }
    statements
}

async fn execute(target: &Target, statements: Vec<String>) -> Result<()> {
    let mut session = target.connect("lab-load", CONNECT_TIMEOUT).await?;
    if target.engine != Engine::Postgresql {
        session.query(target.engine.commit_alone()).await?;
    }
    for statement in statements {
        session.query(&statement).await?;
    }
    Ok(())
}

async fn load_documents(rig: &dyn Rig, primary: &str, megabytes: u64, tables: u64) -> Result<()> {
    let (client, uri) = (Client::start(rig.base())?, rig.mongodb_uri(Some(primary))?);
    let insert = async |collection: String, documents: Vec<serde_json::Value>| {
        let request = Request::new(Engine::Mongodb.database(), "insert", json!(collection));
        let count = documents.len();
        let reply = client.run(&uri, &request.with(json!({"documents": documents})))?;
        ensure!(reply["n"] == count, "could not load the data: {reply}");
        // The client blocks, and a signal must be able to end the lab.
        tokio::task::yield_now().await;
        Ok(())
    };
    let document = |id: u64| {
        let random: String = (0..32).map(|part| format!("{:016x}", hash((id, part)))).collect();
        json!({"_id": id, "payload": random + &"-".repeat(PADDING)})
    };
    for first in (0..megabytes).map(|megabyte| megabyte * ROWS_PER_MB) {
        insert("bulk".into(), (first..first + ROWS_PER_MB).map(document).collect()).await?;
    }
    for table in 0..tables {
        insert(format!("small_{table}"), vec![json!({"_id": 1, "v": table})]).await?;
    }
    Ok(())
}

/// The name and the checksum of each of the application's tables on `host`. The probe's table is
/// left out, because its rows may bypass the log.
pub async fn checksums(rig: &dyn Rig, host: &str) -> Result<BTreeSet<(String, String)>> {
    let base = rig.base();
    let found = if base.engine == Engine::Mongodb {
        let request = Request::new(base.engine.database(), "dbHash", json!(1));
        let uri = format!("{}&appName=checksums", rig.mongodb_uri(Some(host))?);
        let reply = Client::start(base)?.run(&uri, &request)?;
        let collections = reply["collections"].as_object().into_iter().flatten();
        collections.map(|(name, checksum)| (name.clone(), checksum.to_string())).collect()
    } else {
        base.app.run(table_checksums(rig.direct(host))).await?
    };
    ensure!(!found.is_empty(), "{host} has no tables");
    Ok(found)
}

async fn table_checksums(target: Target) -> Result<BTreeSet<(String, String)>> {
    let mut session = target.connect("lab-checksum", CONNECT_TIMEOUT).await?;
    let is_postgresql = target.engine == Engine::Postgresql;
    let list = match is_postgresql {
        true => "select tablename from pg_tables where schemaname = 'public'",
        false => "show tables",
    };
    let mut tables: Vec<String> =
        session.query(list).await?.into_iter().flatten().flatten().collect();
    tables.retain(|table| table != probe::TABLE);
    let mut checksums = BTreeSet::new();
    for table in tables {
        let statement = match is_postgresql {
            true => format!("select count(*), sum(hashtext(t::text)) from {table} t"),
            false => format!("checksum table {table}"),
        };
        let values: Vec<String> =
            session.query(&statement).await?.into_iter().flatten().flatten().collect();
        checksums.insert((table, values.join(" ")));
    }
    Ok(checksums)
}
