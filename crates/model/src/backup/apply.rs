//! Applies the changes of the backup state.

use super::{
    BackupChange, BackupEnded, DrillReport, NAME_MAX, PendingBackup, PendingDrill,
    REPOSITORIES_MAX, drill_text,
};
use crate::{
    ClusterState, MemberId,
    command::Rejected,
    refusal::{refused, stale},
};

impl ClusterState {
    pub(crate) fn change_backups(
        &mut self,
        at_unix_ms: u64,
        change: &BackupChange,
    ) -> Result<Option<(String, String)>, Rejected> {
        if let BackupChange::Files { name, change } = change {
            return self.change_files(at_unix_ms, name, change);
        }
        if let BackupChange::InPlace(change) = change {
            return self.change_in_place(at_unix_ms, change);
        }
        let event = |text: String| Ok(Some(("backup".to_owned(), text)));
        if let BackupChange::Image { name, change } = change {
            return event(self.change_image(at_unix_ms, name, change)?);
        }
        let waited_for =
            matches!(change, BackupChange::RemoveRepository { name } if self.waits_for(name));
        let backups = &mut self.backups;
        match change {
            BackupChange::Copy { name, change } => {
                self.change_copy(at_unix_ms, name, change)?.map_or(Ok(None), event)
            }
            // Handled above.
            BackupChange::Files { .. } | BackupChange::Image { .. } | BackupChange::InPlace(_) => {
                Ok(None)
            }
            BackupChange::PutRepository { name, repository } => {
                if name.len() > NAME_MAX || MemberId::new(name.as_str()).is_err() {
                    return Err(refused(format!(
                        "`{name}` is not a valid repository name: use up to {NAME_MAX} lower-case letters, digits, `_` or `-`, starting with a letter"
                    )));
                }
                if backups.copies.contains_key(name) || repository.store.is_unconditional() {
                    return Err(refused(format!(
                        "{name} is a copy, or its store has no conditional writes"
                    )));
                }
                let known = backups.repositories.contains_key(name);
                if !known && backups.repositories.len() >= REPOSITORIES_MAX {
                    return Err(refused(format!(
                        "the cluster already has the maximum of {REPOSITORIES_MAX} repositories"
                    )));
                }
                backups.repositories.insert(name.clone(), repository.clone());
                event(format!("repository {name} configured at {}", repository.store))
            }
            BackupChange::RemoveRepository { name } => {
                if self.tie_breaker.repository() == Some(name) {
                    return Err(refused(format!(
                        "{name} is the tie-breaker: run `sempre tie-breaker remove` first"
                    )));
                }
                if waited_for {
                    return Err(refused(format!(
                        "commits wait for {name}: run `sempre config set archive_in_sync_set=false` first, or bring enough standbys back"
                    )));
                }
                if let Some(order) = backups.in_place.as_ref().filter(|o| o.repository == *name) {
                    return Err(refused(format!("{} is being restored from {name}", order.member)));
                }
                if backups.repositories.remove(name).is_none()
                    && backups.copies.remove(name).is_none()
                {
                    return Err(refused(format!("there is no repository `{name}`")));
                }
                backups.orders.remove(name);
                backups.jobs.remove(name);
                for (copy, _) in backups.copies.iter().filter(|(_, it)| it.from == *name) {
                    backups.jobs.remove(copy);
                }
                backups.ended.remove(name);
                backups.newest_unix_ms.remove(name);
                backups.proved.remove(name);
                backups.drilled_unix_ms.remove(name);
                backups.drills.remove(name);
                backups.fills.retain(|_, from| from != name);
                backups.remove_alarms(name);
                backups.next_keys.remove(name);
                backups.damage.remove(name);
                backups.remove_file_sets(|_, set| set.repository == *name);
                backups.remove_images(|_, image| image.repository == *name);
                event(format!(
                    "repository {name} was removed from the cluster; its contents are kept"
                ))
            }
            BackupChange::Order { repository, member, full } => {
                let Some(known) = backups.repositories.get(repository) else {
                    return Err(refused(format!("there is no repository `{repository}`")));
                };
                if !known.is_reached_by(member) {
                    return Err(refused(format!("{member} cannot access repository {repository}")));
                }
                if let Some(order) = backups.orders.get(repository) {
                    return Err(refused(format!(
                        "{} is already running a backup to {repository}; see `sempre operations`",
                        order.member
                    )));
                }
                let order = PendingBackup {
                    member: member.clone(),
                    full: *full,
                    version: self.version + 1,
                    at_unix_ms,
                    may_forget_many: backups.may_forget_many.contains(repository),
                    there: backups.there.get(repository).copied(),
                };
                backups.orders.insert(repository.clone(), order);
                self.known(member)?;
                event(format!("{member} started a backup to {repository}"))
            }
            BackupChange::End { repository, version, outcome } => {
                let Some(order) = backups.orders.get(repository).filter(|o| o.version == *version)
                else {
                    return Err(stale("the request was cancelled or replaced"));
                };
                let (member, agreed) = (order.member.clone(), order.may_forget_many);
                backups.orders.remove(repository);
                let text = match outcome {
                    Ok(made) => {
                        backups.newest_unix_ms.insert(repository.clone(), at_unix_ms);
                        let alarm = backups.raise(repository, made, agreed, at_unix_ms);
                        format!("backup {} to {repository} completed on {member}{alarm}", made.id)
                    }
                    Err(why) => format!("backup to {repository} failed on {member}: {why}"),
                };
                let ended = BackupEnded { member, at_unix_ms, outcome: outcome.clone() };
                backups.ended.insert(repository.clone(), ended);
                if let Ok(made) = outcome {
                    self.set_newest_backup(repository, &made.id, at_unix_ms);
                }
                event(text)
            }
            BackupChange::Accept { repository, backup } => {
                event(backups.accept(repository, backup)?)
            }
            BackupChange::Gone { repository, backup, words } => {
                event(backups.gone(repository, backup, words, at_unix_ms)?)
            }
            BackupChange::Forgotten { scope, backup, previous } => {
                event(backups.forget_newest(scope, backup, previous.as_ref())?)
            }
            BackupChange::Counted { repository, there } => {
                event(backups.counted(repository, *there)?)
            }
            BackupChange::Verified { repository, damage } => {
                event(backups.verified(repository, damage.as_deref())?)
            }
            BackupChange::Rotate { repository, next } => event(backups.rotate(repository, next)?),
            BackupChange::Rotated { repository, key } => event(backups.rotated(repository, key)?),
            BackupChange::Prove { repository, outcome } => {
                if backups.repository_or_copy(repository).is_none() {
                    return Err(refused(format!("there is no repository `{repository}`")));
                }
                let outcome = outcome.clone().map(|proof| DrillReport { at_unix_ms, ..proof });
                let text = drill_text(&format!("from {repository}"), &outcome);
                backups.proved.insert(repository.clone(), outcome);
                backups.drilled_unix_ms.insert(repository.clone(), at_unix_ms);
                backups.drills.remove(repository);
                event(text)
            }
            BackupChange::Drill { repository, member } => {
                let name = backups.reached_by(member, Some(repository))?.to_owned();
                let (member, version) = (member.clone(), self.version + 1);
                let text = format!("{member} started a restore drill from {name}");
                backups
                    .drills
                    .insert(name, PendingDrill { member: member.clone(), version, at_unix_ms });
                self.known(&member)?;
                event(text)
            }
            BackupChange::Fill { member, repository } => {
                let name = backups.reached_by(member, repository.as_deref())?.to_owned();
                let text = format!("{member} will be seeded from repository {name}");
                backups.fills.insert(member.clone(), name);
                self.known(member)?;
                event(text)
            }
            BackupChange::Filled { member, outcome } => {
                let Some(name) = backups.fills.remove(member) else {
                    return Err(stale(format!("seeding of {member} was not requested")));
                };
                event(match outcome {
                    Ok(with) => format!("{member} was seeded from {name}: {with}"),
                    Err(why) => format!("{member} could not be seeded from {name}: {why}"),
                })
            }
        }
    }
}
