//! Rotates the key of a shared repository at the other site too, which could not open the repository
//! otherwise.

use crate::peer::SITE_BACKUP_KEY;
use anyhow::{Result, anyhow};
use sempre_consensus::Consensus;
use sempre_decide::site;
use sempre_engine::{
    AgentSnapshot,
    peer_call::{read, write},
};
use sempre_member::clock;
use sempre_model::{
    backup::{BackupChange, BackupKey},
    command::Change,
};
use sempre_net::{Peers, hash_secret};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The timeout of the call to one member.
const TIMEOUT: Duration = Duration::from_secs(5);

/// A step of the rotation. Each can be repeated.
#[derive(Serialize, Deserialize)]
pub enum KeyStep {
    /// Changes nothing. A site that lacks the old key is not given the new one.
    Ask,
    /// Stores the new key alongside the old one.
    Begin(BackupKey),
    /// Forgets the old key.
    End(BackupKey),
}

/// Has the other site perform a step. Returns whether it has a repository with the key `old`,
/// or `None` if it does not answer and is not known to have any repository.
pub async fn call(
    peers: &Peers,
    snapshot: &AgentSnapshot,
    old: &BackupKey,
    step: KeyStep,
) -> Result<Option<bool>> {
    let record = &snapshot.record;
    let has_repository = snapshot.with_view(site::contact).and_then(|it| it.report.has_repository);
    let Some(pair) = record.pair().filter(|pair| pair.unmanaged.is_none()) else {
        return Ok(Some(false));
    };
    let is_question = matches!(step, KeyStep::Ask);
    let (body, mut errors) = (write(&(hash_secret(&old.0), step))?, Vec::new());
    for member in record.remote_members() {
        match peers.call(&member.name, SITE_BACKUP_KEY, body.clone(), TIMEOUT).await {
            Ok(answer) => return Ok(read(&answer)?),
            Err(error) => errors.push(error.to_string()),
        }
    }
    match has_repository {
        Some(false) => Ok(Some(false)),
        None if is_question => Ok(None),
        _ => Err(anyhow!(
            "the site {} may use the same key, and is unreachable: {}",
            pair.other.name,
            errors.join("; ")
        )),
    }
}

/// Answers [`call`].
pub async fn answer(consensus: &dyn Consensus, (hash, step): (String, KeyStep)) -> Result<bool> {
    let record = consensus.read_barrier().await?;
    let mut repositories = record.backups.repositories.iter();
    let Some((name, _)) = repositories.find(|(_, it)| hash_secret(&it.key.0) == hash) else {
        return Ok(false);
    };
    let repository = name.clone();
    let change = match step {
        KeyStep::Begin(next) if record.backups.next_keys.get(name) != Some(&next) => {
            BackupChange::Rotate { repository, next }
        }
        KeyStep::End(key) => BackupChange::Rotated { repository, key },
        KeyStep::Ask | KeyStep::Begin(_) => return Ok(true),
    };
    let change = Change::Backup(Box::new(change));
    consensus.propose(clock::stamp(change)).await?;
    Ok(true)
}
