//! Restores the data of a member: a new standby, the member of an in-place restore, or the first
//! member of a new cluster. The data keep their oplog, by which the archiver recognizes them.

use super::restore::{self, LAYOUT};
use crate::{Connection, set_config};
use anyhow::{Context, Result, ensure};
use bson::{Document, doc};
use sempre_backup::Progress;
use sempre_backup_jobs::{Recovered, RepositoryLocation, RestoreRequest, Seeded, worker};
use sempre_decide::replica_set::restore::TERM_DISTANCE;
use sempre_model::{Generation, Member, MemberId, backup::RecoveryTarget};
use serde::{Deserialize, Serialize};
use std::{path::PathBuf, sync::Arc};

/// The space that a restore leaves to the server that runs next to it, and to its own journal.
const SPARE_BYTES: u64 = 1 << 30;
/// The collection in `local` with the configuration of the set.
const CONFIG: &str = "system.replset";

/// A request to restore into a member's staging directory.
#[derive(Serialize, Deserialize)]
pub struct Seed {
    pub location: RepositoryLocation,
    pub member: MemberId,
    pub system_identifier: u64,
    /// The directory of `mongod`.
    pub bin_dir: Option<PathBuf>,
    /// The staging directory. It exists, and is empty.
    pub target: PathBuf,
    /// The number of threads that restore files.
    pub threads: usize,
    pub moment: RecoveryTarget,
    /// The member's server runs on the same file system, and would abort if that filled up.
    pub shares_disk: bool,
}

impl Seed {
    /// Leaves a stopped server that still has the configuration of the one that was backed up.
    pub(super) async fn run(&self, progress: Arc<Progress>) -> Result<Seeded> {
        let repository = self.location.open().await?;
        repository.expect_cluster(self.member.as_str(), self.system_identifier)?;
        let request = RestoreRequest {
            bin_dir: self.bin_dir.as_deref(),
            moment: self.moment.clone(),
            ..RestoreRequest::new(&repository, &self.target, self.threads, worker::program())
        };
        if self.shares_disk {
            let (plan, _) = restore::prepare(&request).await?;
            // An entry takes space in the oplog, and again when it is applied.
            let needed = plan.backup.stats.bytes + 2 * plan.bytes + SPARE_BYTES;
            let free = sempre_fs_util::free_bytes(&self.target)?;
            ensure!(
                free >= needed,
                "the restore needs {} MB next to the data of {}, and {} MB are free. Free some space, or name another member with --member",
                needed >> 20,
                self.member,
                free >> 20
            );
        }
        Ok(restore::replay(&request, progress).await?.finish().await?.seeded())
    }
}

/// See [`sempre_backup_jobs::BackupEngine::restore_first_member`]. The first start adopts the result.
pub(super) async fn restore_first_member(
    request: &RestoreRequest<'_>,
    member: &Member,
    generation: Generation,
    progress: Arc<Progress>,
) -> Result<Recovered> {
    let mut replayed = restore::replay(request, progress).await?;
    let term = Generation(generation.0 + TERM_DISTANCE);
    form_set(&mut replayed.server.private.connection, member, term).await?;
    replayed.write_own_file()?;
    let is_set = |name: &&str| replayed.storage.get(*name).is_some_and(|value| value == "true");
    let layout: Vec<_> = LAYOUT.into_iter().map(|(name, _)| name).filter(is_set).collect();
    let mut recovered = replayed.finish().await?;
    recovered.notes.push(
        "without --take-over, TTL indexes delete nothing until the parameter `ttlMonitorEnabled` is true".into(),
    );
    // The layout may have been set in the original's own file, and every member needs it.
    for name in layout {
        recovered.settings.get_or_insert_default().parameters.insert(name.into(), "true".into());
    }
    Ok(recovered)
}

/// Makes the data of a stand-alone server those of a set in which `member` is alone. The set's
/// first election has a term above `term`, and the server knows no other host.
pub async fn form_set(
    connection: &mut Connection,
    member: &Member,
    term: Generation,
) -> Result<()> {
    let old = stored_config(connection).await?;
    let (host, term) = (member.database_hosts().next().unwrap_or_default(), i64::try_from(term.0)?);
    put_config(connection, set_config::restored(&old, &host, term)?).await?;
    replace(connection, "replset.election", doc! { "term": term, "candidateIndex": 0_i64 }).await
}

/// The configuration of the set in the data of a stand-alone server.
pub(super) async fn stored_config(connection: &mut Connection) -> Result<Document> {
    let config = connection.find_one("local", CONFIG, doc! {}).await?;
    config.context("the backup has no configuration of the replica set")
}

/// Replaces the configuration of the set in the data of a stand-alone server. A server that starts
/// without one ignores its oplog, and clones.
pub async fn put_config(connection: &mut Connection, config: Document) -> Result<()> {
    replace(connection, CONFIG, config).await
}

/// Replaces the only document of a collection in `local`.
async fn replace(connection: &mut Connection, collection: &str, by: Document) -> Result<()> {
    let update = doc! { "update": collection, "updates": [{ "q": {}, "u": by, "upsert": true }] };
    connection.run("local", update).await.map(drop)
}
