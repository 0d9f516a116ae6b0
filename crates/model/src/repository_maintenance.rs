//! Repository maintenance state: backup alarms and key rotations.

use crate::{
    backup::{BackupKey, BackupResult, Backups, SourceId},
    command::Rejected,
    refusal::refused,
};
use serde::{Deserialize, Serialize};

/// The number of alarms of one kind that are kept per repository. The earliest are kept, because
/// they show where a problem began.
const ALARMS_MAX: usize = 8;
/// The length at which the description of damage is cut.
const DAMAGE_CHARACTERS_MAX: usize = 1000;

/// A backup anomaly that no operator has accepted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct BackupAlarm {
    /// The ID of the backup.
    pub backup: String,
    /// The time of the backup, Unix ms.
    pub at_unix_ms: u64,
    /// Descriptions of the anomalies.
    pub words: Vec<String>,
    /// The kind of alarm.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub of: AlarmOf,
}

/// The kind of a backup alarm.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum AlarmOf {
    /// An anomaly in the contents of a backup.
    #[default]
    Content,
    /// Retention would have removed many backups. Accepting the alarm allows the removal.
    Retention,
    /// Backups have disappeared.
    Gone,
}

impl Backups {
    /// Records the alarms of a new backup. `agreed`: retention was allowed to remove many backups.
    pub(crate) fn raise(
        &mut self,
        repository: &str,
        made: &BackupResult,
        agreed: bool,
        at_unix_ms: u64,
    ) -> String {
        // Consent applies once. A retention alarm is kept only while its cause persists.
        if agreed {
            self.may_forget_many.remove(repository);
        }
        self.end_alarms(repository, |alarm| alarm.of == AlarmOf::Retention);
        if let Some(there) = made.there {
            self.there.insert(repository.to_owned(), there);
        }
        // The repository can have an alarm that this cluster has not seen, or had no room for.
        let mut known = self.alarms.get(repository).into_iter().flatten();
        if let Some(earlier) = &made.earlier_alarm
            && !known.any(|alarm| alarm.of == AlarmOf::Content)
        {
            self.alarms.entry(repository.to_owned()).or_default().push(earlier.clone());
        }
        // An operator may have consented while the backup ran. That applies to the next backup.
        let agreed = self.may_forget_many.contains(repository);
        let kept_from: Vec<String> = made.kept_from.iter().filter(|_| !agreed).cloned().collect();
        let words = [made.alarms.clone(), kept_from.clone()].concat().join("; ");
        if words.is_empty() {
            return String::new();
        }
        for (of, words) in
            [(AlarmOf::Content, made.alarms.clone()), (AlarmOf::Retention, kept_from)]
        {
            self.add_alarm(repository, &made.id, words, of, at_unix_ms);
        }
        format!(", with an alarm: {words}")
    }

    fn add_alarm(
        &mut self,
        repository: &str,
        backup: &str,
        words: Vec<String>,
        of: AlarmOf,
        at_unix_ms: u64,
    ) {
        if words.is_empty() {
            return;
        }
        let alarms = self.alarms.entry(repository.to_owned()).or_default();
        // The limit is per kind, so that many alarms of one kind do not displace another.
        if alarms.iter().filter(|alarm| alarm.of == of).count() < ALARMS_MAX {
            alarms.push(BackupAlarm { backup: backup.to_owned(), at_unix_ms, words, of });
        }
    }

    fn end_alarms(&mut self, repository: &str, which: impl Fn(&BackupAlarm) -> bool) {
        if let Some(alarms) = self.alarms.get_mut(repository) {
            alarms.retain(|alarm| !which(alarm));
            if alarms.is_empty() {
                self.alarms.remove(repository);
            }
        }
    }

    /// Raises an alarm for backups that have disappeared.
    pub(crate) fn gone(
        &mut self,
        repository: &str,
        backup: &str,
        words: &str,
        at_unix_ms: u64,
    ) -> Result<String, Rejected> {
        self.known_repository(repository)?;
        // Only the newest alarm of this kind is kept.
        self.end_alarms(repository, |alarm| alarm.of == AlarmOf::Gone);
        self.add_alarm(repository, backup, vec![words.to_owned()], AlarmOf::Gone, at_unix_ms);
        Ok(format!("alarm in repository {repository}: {words}"))
    }

    /// Records a number of backups that an operator has confirmed. This also ends retention alarms.
    pub(crate) fn counted(&mut self, repository: &str, there: u32) -> Result<String, Rejected> {
        self.known_repository(repository)?;
        self.there.insert(repository.to_owned(), there);
        self.end_alarms(repository, |alarm| alarm.of != AlarmOf::Content);
        Ok(format!("{repository} has {there} backups"))
    }

    /// Removes the alarms, the count and the newest backup of a repository, a file set or an image.
    pub(crate) fn remove_alarms(&mut self, scope: &str) {
        self.alarms.remove(scope);
        self.there.remove(scope);
        self.newest.remove(scope);
        self.may_forget_many.remove(scope);
    }

    /// Records the result of a verification.
    pub(crate) fn verified(
        &mut self,
        name: &str,
        damage: Option<&str>,
    ) -> Result<String, Rejected> {
        if !self.copies.contains_key(name) {
            self.known_repository(name)?;
        }
        let Some(damage) = damage else {
            self.damage.remove(name);
            return Ok(format!("repository {name} was verified"));
        };
        let damage: String = damage.chars().take(DAMAGE_CHARACTERS_MAX).collect();
        self.damage.insert(name.to_owned(), damage.clone());
        Ok(format!("the verification of repository {name} failed: {damage}"))
    }

    fn known_repository(&self, name: &str) -> Result<(), Rejected> {
        match !self.copies.contains_key(name) && self.source(&SourceId::parse(name)).is_some() {
            true => Ok(()),
            false => Err(refused(format!("there is no repository `{name}`"))),
        }
    }

    /// Accepts the alarms of a backup: first its content alarms, and on the next call the others.
    pub(crate) fn accept(&mut self, repository: &str, backup: &str) -> Result<String, Rejected> {
        let open = self.alarms.get(repository).into_iter().flatten();
        let of: Vec<AlarmOf> = open.filter(|a| a.backup == backup).map(|a| a.of).collect();
        if of.is_empty() {
            return Err(refused(format!("backup {backup} in {repository} has no alarm")));
        }
        // Accepting the contents of a backup is not consent to remove other backups.
        let is_content = of.contains(&AlarmOf::Content);
        let is_meant = |of: AlarmOf| (of == AlarmOf::Content) == is_content;
        self.end_alarms(repository, |alarm| alarm.backup == backup && is_meant(alarm.of));
        if !is_content && of.contains(&AlarmOf::Retention) {
            self.may_forget_many.insert(repository.to_owned());
        }
        if !is_content && of.contains(&AlarmOf::Gone) {
            // The next backup counts them again.
            self.there.remove(repository);
        }
        Ok(format!("the alarm of backup {backup} in {repository} was accepted"))
    }

    /// Begins a key rotation.
    pub(crate) fn rotate(
        &mut self,
        repository: &str,
        next: &BackupKey,
    ) -> Result<String, Rejected> {
        if !self.repositories.contains_key(repository) {
            return Err(refused(format!("there is no repository `{repository}`")));
        }
        if let Some(order) = self.orders.get(repository) {
            return Err(refused(format!(
                "{} is running a backup to {repository}: wait until it finishes",
                order.member
            )));
        }
        if self.files_are_written(repository) {
            return Err(refused(format!(
                "a file backup to {repository} is running: wait until it finishes"
            )));
        }
        if let Some(image) = self.image_written_to(repository) {
            return Err(refused(format!(
                "a backup of image {image} to {repository} is running: wait until it finishes"
            )));
        }
        if self.next_keys.contains_key(repository) {
            return Err(refused(format!("a key rotation of {repository} is already in progress")));
        }
        self.next_keys.insert(repository.to_owned(), next.clone());
        Ok(format!("key rotation of repository {repository} started"))
    }

    /// Completes a key rotation. The old key no longer opens the repository.
    pub(crate) fn rotated(
        &mut self,
        repository: &str,
        key: &BackupKey,
    ) -> Result<String, Rejected> {
        let known = self.repositories.get_mut(repository);
        let (Some(known), true) = (known, self.next_keys.get(repository) == Some(key)) else {
            return Err(refused(format!("no rotation of {repository} to this key is in progress")));
        };
        known.key = key.clone();
        self.next_keys.remove(repository);
        Ok(format!("key rotation of repository {repository} completed"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::{Repository, StoreAt};

    fn backups() -> Backups {
        let repository = Repository {
            store: StoreAt::Folder("/backup".into()),
            members: Default::default(),
            key: BackupKey("old".into()),
            made_unix_ms: 1,
        };
        let repositories = [("main".to_owned(), repository)].into();
        Backups { repositories, ..Backups::default() }
    }

    #[test]
    fn the_first_alarms_are_kept_until_they_are_accepted() {
        let mut backups = backups();
        let made = |id: usize, alarms: &[&str]| BackupResult {
            id: format!("b{id}"),
            bytes: 1,
            stored_bytes: 1,
            took_ms: 1,
            alarms: alarms.iter().map(|words| (*words).to_owned()).collect(),
            kept_from: None,
            there: None,
            ..Default::default()
        };
        assert_eq!(backups.raise("main", &made(0, &[]), false, 1), "");
        for id in 1..20 {
            assert!(backups.raise("main", &made(id, &["odd"]), false, 1).contains("odd"));
        }
        assert_eq!(backups.alarms["main"].len(), ALARMS_MAX);
        assert!(backups.accept("main", "b9").is_err() && backups.accept("x", "b1").is_err());
        for id in 1..=ALARMS_MAX {
            backups.accept("main", &format!("b{id}")).unwrap();
        }
        assert!(backups.alarms.is_empty());
    }

    #[test]
    fn retention_alarm_lasts_until_resolved_or_accepted() {
        let mut backups = backups();
        let made = |id: &str, kept_from: Option<&str>, there| BackupResult {
            id: id.into(),
            bytes: 1,
            stored_bytes: 1,
            took_ms: 1,
            alarms: Vec::new(),
            kept_from: kept_from.map(str::to_owned),
            there: Some(there),
            ..Default::default()
        };
        let open = |backups: &Backups| {
            let alarms = backups.alarms.get("main").into_iter().flatten();
            alarms.map(|alarm| (alarm.backup.clone(), alarm.of)).collect::<Vec<_>>()
        };
        for id in ["b1", "b2"] {
            assert!(
                backups.raise("main", &made(id, Some("9 of 12"), 12), false, 1).contains("9 of 12")
            );
            assert_eq!(open(&backups), [(id.into(), AlarmOf::Retention)], "the last one's");
        }
        // The retention rules were changed.
        backups.raise("main", &made("b3", None, 13), false, 1);
        assert_eq!((open(&backups), backups.there["main"]), (vec![], 13));
        // An operator allows the removal once.
        backups.raise("main", &made("b4", Some("9 of 12"), 14), false, 1);
        backups.accept("main", "b4").unwrap();
        assert!(backups.may_forget_many.contains("main") && backups.alarms.is_empty());
        // Only a backup requested afterwards uses the consent. An earlier one raises no alarm.
        assert_eq!(backups.raise("main", &made("b5", Some("9 of 12"), 14), false, 1), "");
        backups.raise("main", &made("b6", None, 3), true, 1);
        assert!(backups.may_forget_many.is_empty());
        // Accepting a content alarm does not allow the removal.
        let both = BackupResult { alarms: vec!["odd".into()], ..made("b5", Some("9 of 12"), 12) };
        backups.raise("main", &both, false, 1);
        backups.accept("main", "b5").unwrap();
        assert!(backups.may_forget_many.is_empty());
        assert_eq!(open(&backups), [("b5".into(), AlarmOf::Retention)]);
        // The operator removed the backups manually.
        backups.raise("main", &made("b6", Some("9 of 12"), 12), false, 1);
        backups.counted("main", 3).unwrap();
        assert_eq!((open(&backups), backups.there["main"]), (vec![], 3));
        // Backups disappeared: one alarm is kept, and accepting it resets the count.
        backups.gone("main", "b6", "two are gone", 1).unwrap();
        backups.gone("main", "b6", "three are gone", 2).unwrap();
        assert_eq!(open(&backups), [("b6".into(), AlarmOf::Gone)]);
        backups.raise("main", &made("b7", None, 4), false, 3);
        assert_eq!(open(&backups), [("b6".into(), AlarmOf::Gone)], "a backup does not end it");
        backups.accept("main", "b6").unwrap();
        assert!(backups.alarms.is_empty() && backups.there.is_empty());
        assert!(backups.gone("x", "b1", "", 1).is_err() && backups.counted("x", 1).is_err());
    }

    #[test]
    fn rotation_completes_only_with_the_announced_key() {
        let mut backups = backups();
        let (next, other) = (BackupKey("next".into()), BackupKey("other".into()));
        assert!(backups.rotated("main", &next).is_err(), "no rotation has begun");
        backups.rotate("main", &next).unwrap();
        assert!(backups.rotate("main", &other).is_err(), "one at a time");
        assert!(backups.rotated("main", &other).is_err());
        assert_eq!(backups.repositories["main"].key.0, "old");
        backups.rotated("main", &next).unwrap();
        assert_eq!(backups.repositories["main"].key, next);
        assert!(backups.next_keys.is_empty() && backups.rotated("main", &next).is_err());
    }
}
