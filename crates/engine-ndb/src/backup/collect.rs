//! The agent's part of a backup: it has NDB take one, and collects the parts from the members.
//!
//! A worker asks for that by connecting to a socket. The files are removed when it disconnects.

use super::{
    Spec,
    manifest::{Files, MANIFEST, Manifest, part_dir},
    restorable,
};
use crate::{
    audit::sample,
    catalog,
    definitions::{DEFINITIONS, Definitions},
    member::{NdbMember, create_private_dir},
    probe::read_view,
    sql_node::{ndb_tables, qualified, rows, utf8},
};
use anyhow::{Context, Result, bail, ensure};
use sempre_backup::SourceContent;
use sempre_member::{clock::now_unix_ms, member_dir::write_json};
use sempre_model::{
    MemberId,
    ndb::{DataNodeId, group_of},
};
use sempre_mysql::Session;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{Read, Seek, SeekFrom},
    path::{Component, Path},
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{UnixListener, UnixStream},
};

/// The peer call for a [`PartRequest`].
pub const PART: &str = "ndb/backup-part";
const CHUNK_BYTES: u64 = 1 << 20;
/// sempre numbers its backups from here, so that it never removes those of an administrator.
const FIRST_ID: u32 = 4_000_000_000;
/// A part of this age was left by an agent that was killed.
const ABANDONED_AFTER: Duration = Duration::from_secs(86_400);

/// A request about a member's part of the backup with this number.
#[derive(Serialize, Deserialize)]
pub enum PartRequest {
    List(u32),
    Read(u32, String, u64),
    Remove(u32),
}

fn check_relative(path: &str) -> Result<&str> {
    ensure!(
        Path::new(path).components().all(|it| matches!(it, Component::Normal(_))),
        "`{path}` is not a file of a backup"
    );
    Ok(path)
}

/// Answers a request from the files of the data node in `dir`.
pub fn serve_part(dir: &Path, request: PartRequest) -> Result<Vec<u8>> {
    let (of, mut answer) = (|id| dir.join(format!("BACKUP/BACKUP-{id}")), Vec::new());
    match request {
        PartRequest::List(id) => {
            let found = if of(id).exists() {
                sempre_backup_log::list_files(&of(id), &|_| false)?
            } else {
                Vec::new()
            };
            let files = found.into_iter().filter_map(|it| match it.what {
                SourceContent::File(bytes, _) => Some((it.path, bytes)),
                _ => None,
            });
            answer = serde_json::to_vec(&Files::from_iter(files))?;
        }
        PartRequest::Read(id, path, offset) => {
            let mut file = fs::File::open(of(id).join(check_relative(&path)?))?;
            file.seek(SeekFrom::Start(offset))?;
            file.take(CHUNK_BYTES).read_to_end(&mut answer)?;
        }
        PartRequest::Remove(id) => {
            for entry in fs::read_dir(dir.join("BACKUP")).into_iter().flatten().flatten() {
                let number = entry
                    .file_name()
                    .to_str()
                    .and_then(|it| it.strip_prefix("BACKUP-")?.parse::<u32>().ok());
                let is_old =
                    entry.metadata()?.modified()?.elapsed().is_ok_and(|age| age > ABANDONED_AFTER);
                if number == Some(id) || is_old && number >= Some(FIRST_ID) {
                    fs::remove_dir_all(entry.path())?;
                }
            }
        }
    }
    Ok(answer)
}

/// Serves one worker at a time, until the agent stops.
pub async fn serve_workers(member: &NdbMember) {
    let spec = Spec::of(member);
    let _ = fs::remove_file(&spec.socket);
    let listener = match UnixListener::bind(&spec.socket) {
        Ok(listener) => listener,
        Err(error) => return tracing::error!(%error, "could not open the socket for backups"),
    };
    loop {
        match listener.accept().await {
            Ok((stream, _)) => serve(member, &spec.staging, stream).await,
            Err(_) => tokio::time::sleep(Duration::from_secs(1)).await,
        }
    }
}

async fn serve(member: &NdbMember, staging: &Path, mut stream: UnixStream) {
    let id = FIRST_ID + rand::random_range(0..100_000_000);
    let result = tokio::select! {
        result = collect(member, id, staging) => result.map_err(|error| format!("{error:#}")),
        _ = stream.read_u8() => Err("the backup was cancelled".into()),
    };
    if result.is_err()
        && let Ok(mut management) = member.management().await
    {
        let _ = management.abort_backup(id).await;
    }
    for other in member.reachable_members() {
        let _ = member.call_raw(&other, PART, &PartRequest::Remove(id)).await;
    }
    if stream.write_all(format!("{}\n", serde_json::json!(result)).as_bytes()).await.is_ok() {
        let _ = stream.read_u8().await;
    }
    if member.prepared_file().exists() {
        let _ = sempre_fs_util::remove(staging);
    }
}

/// The number of a table's rows, with its version and the number of the operations that could change it.
type Count = Option<(u64, String)>;

/// Counts the rows of each NDB table, by its quoted name and its internal name.
async fn count_rows(session: &mut Session) -> Result<BTreeMap<(String, String), Count>> {
    let name = utf8("fq_name");
    // A table that is created again can get the same ID.
    let queries = [
        format!("SELECT {name}, CONCAT(id, ' ', version) FROM ndbinfo.dict_obj_info"),
        format!(
            "SELECT {name}, SUM(tot_key_inserts + tot_key_writes + tot_key_deletes) FROM ndbinfo.operations_per_fragment GROUP BY 1"
        ),
    ];
    let operations = async |session: &mut Session| {
        let mut all = BTreeMap::<String, String>::new();
        for query in &queries {
            for [name, value] in rows(session, query).await? {
                *all.entry(name).or_default() += &format!("{value} ");
            }
        }
        anyhow::Ok(all)
    };
    let (before, mut counts) = (operations(session).await?, Vec::new());
    for [schema, name] in ndb_tables(session).await? {
        let table = qualified(&schema, &name);
        let count = session.query(&format!("SELECT COUNT(*) FROM {table}")).await;
        let count = count.ok().and_then(|it| it.value().parse().ok());
        counts.push((table, format!("{schema}/def/{name}"), count));
    }
    let after = operations(session).await?;
    let steady = |key: &String| before.get(key).filter(|it| after.get(key) == Some(it)).cloned();
    let entry = |(table, key, count): (String, String, Option<u64>)| {
        let count = count.zip(steady(&key));
        ((table, key), count)
    };
    Ok(counts.into_iter().map(entry).collect())
}

/// The nodes that take part in a backup. The view of either source may lack a node that it cannot reach.
async fn participants(member: &NdbMember, session: &mut Session) -> Result<BTreeSet<DataNodeId>> {
    let mut started = member.management().await?.status().await?.view().started;
    started.extend(read_view(session).await?.started);
    Ok(started)
}

async fn collect(member: &NdbMember, id: u32, staging: &Path) -> Result<()> {
    let (state, mut session) = (member.record(), member.session().await?);
    ensure!(member.prepared_file().exists(), "the SQL node is not ready; repeat the backup later");

    sempre_fs_util::remove(staging)?;
    create_private_dir(staging)?;
    session.wait_briefly().await?;
    restorable::check_names(&mut session).await?;
    let (nodes, before) =
        (participants(member, &mut session).await?, count_rows(&mut session).await?);
    ensure!(
        nodes.iter().all(|node| state.ndb.grouped().contains(node)),
        "a node group is being added; repeat the backup when `sempre status` no longer shows that"
    );
    let mut management = member.management().await?;
    tokio::select! {
        result = management.back_up(id) => result?,
        error = manager_is_lost(member) => return Err(error),
    }
    let mut manifest = Manifest {
        id,
        ended_unix_ms: now_unix_ms(),
        node_groups: state.ndb.groups,
        ..Manifest::default()
    };
    ensure!(
        participants(member, &mut session).await? == nodes,
        "a data node started or stopped during the backup; repeat it"
    );
    restorable::check_names(&mut session).await?;
    let mut tables = Vec::new();
    for (names, count) in count_rows(&mut session).await? {
        let Some(earlier) = before.get(&names) else { continue };
        let steady = count.filter(|it| earlier.as_ref() == Some(it));
        manifest.tables.insert(names.0, steady.map(|it| it.0));
        tables.push(names.1);
    }
    manifest.outside_files = restorable::outside_files(&mut session).await?;
    if !manifest.outside_files.is_empty() {
        manifest.notes.push(format!(
            "a restore creates these files on each data member, so their directories must exist there: {}",
            sample(&manifest.outside_files)
        ));
    }
    let memory =
        read_view(&mut session).await?.memory.into_iter().filter(|(node, _)| nodes.contains(node));
    manifest.used_bytes =
        BTreeMap::from_iter(memory.map(|(node, it)| (group_of(node), it.used_bytes)))
            .values()
            .sum();
    manifest.version_num =
        sempre_mysql::version(session.query("SELECT @@version").await?.value()).unwrap_or_default();
    add_definitions(member, &mut manifest).await?;
    for (node, place) in state.ndb.nodes().filter(|(node, _)| nodes.contains(node)) {
        let files = fetch_part(member, &place.member, id, &part_dir(staging, node)).await;
        manifest.parts.insert(
            node,
            files.with_context(|| {
                format!("the part of {} is missing, so no backup was published", place.member)
            })?,
        );
    }
    restorable::check_tables(&member.programs, staging, &manifest, &tables).await?;
    Ok(write_json(&staging.join(MANIFEST), &manifest)?)
}

/// Returns when the management node stops answering. A backup can take any time.
async fn manager_is_lost(member: &NdbMember) -> anyhow::Error {
    loop {
        tokio::time::sleep(Duration::from_secs(10)).await;
        if let Err(error) = member.management().await {
            return error;
        }
    }
}

/// Adds the objects of the catalog. Without one, it adds those of all SQL nodes, and where they differ,
/// those of the primary count.
async fn add_definitions(member: &NdbMember, manifest: &mut Manifest) -> Result<()> {
    let mut all: Option<Definitions> = None;
    for other in member.reachable_members() {
        match member.call::<Option<Definitions>>(&other, DEFINITIONS, &()).await {
            Ok(found) => match (&mut all, found) {
                (Some(all), Some(found)) => all.merge(found),
                (None, found) => all = found,
                (Some(_), None) => {}
            },
            Err(error)
                if other == member.config.name
                    || member.record().primary.as_ref() == Some(&other) =>
            {
                bail!("could not read the accounts and views of {other}: {error:#}")
            }
            Err(_) => {}
        }
    }
    manifest.definitions = all.context("could not read the accounts and views")?;
    let published = match member.record().primary.clone() {
        Some(primary) if primary != member.config.name => {
            member.call_raw(&primary, catalog::CATCH_UP, &()).await.map(drop)
        }
        _ => catalog::catch_up(member).await,
    };
    manifest.notes.extend(published.err().map(|error| {
        format!("the backup may lack the newest changes of accounts and stored programs: {error:#}")
    }));
    catalog::add_to_backup(member, &mut manifest.definitions, &mut manifest.notes).await?;

    if !manifest.definitions.inactive.is_empty() {
        let names = sample(manifest.definitions.inactive.iter().map(|it| &it.name));
        manifest.notes.push(format!(
            "the primary lacked these objects, so a restore does not create them: {names}; \
             {MANIFEST} has their statements"
        ));
    }
    if !manifest.definitions.local_tables.is_empty() {
        manifest.notes.push(format!(
            "the backup lacks these tables, which are not NDB tables: {}",
            sample(&manifest.definitions.local_tables)
        ));
    }
    Ok(())
}

async fn fetch_part(member: &NdbMember, from: &MemberId, id: u32, dir: &Path) -> Result<Files> {
    let files: Files = member.call(from, PART, &PartRequest::List(id)).await?;
    // A data node stops when its disk is full.
    let (needed, free) =
        (files.values().sum::<u64>(), sempre_fs_util::free_bytes(&member.dir.data())?);
    ensure!(
        needed + needed / 4 < free,
        "{} has too little free space for its {} MB",
        member.config.name,
        needed >> 20
    );
    for (name, bytes) in &files {
        let path = dir.join(check_relative(name)?);
        create_private_dir(path.parent().unwrap_or(dir))?;
        let mut file = tokio::fs::File::create(path).await?;
        for offset in (0..*bytes).step_by(CHUNK_BYTES as usize) {
            file.write_all(
                &member.call_raw(from, PART, &PartRequest::Read(id, name.clone(), offset)).await?,
            )
            .await?;
        }
        file.flush().await?;
    }
    Ok(files)
}
