//! Tracks overrides of the settings that sempre manages, from their discovery to their removal.

use sempre_engine::Audit;
use sempre_model::{Condition, MemberId};
use sempre_postgres::{APPLY_DELAY, SettingFacts};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::time::Instant;

/// An override that outlasts a rewrite for this long becomes a warning.
const WARN_AFTER: Duration = Duration::from_secs(3);
/// The interval between rewrites for such an override.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

const ALTER_SYSTEM: &str = "ALTER SYSTEM";
/// Stands for any change to a file that sempre generates.
const OWN_FILE: &str = "the generated configuration";

/// The overridden parameters, each with the source of its override.
pub(crate) type Overrides = BTreeMap<String, String>;

pub(crate) fn overrides(
    settings: &SettingFacts,
    own_file: &Path,
    edited: Option<PathBuf>,
) -> Overrides {
    let all = settings.in_effect.iter().chain(&settings.in_files);
    let found = all.filter(|setting| setting.is_override(own_file)).map(|setting| {
        let source = match &setting.file {
            Some(file) if !setting.is_from_alter_system() => file.display().to_string(),
            _ => ALTER_SYSTEM.to_owned(),
        };
        (setting.name.clone(), source)
    });
    found.chain(edited.map(|file| (OWN_FILE.to_owned(), file.display().to_string()))).collect()
}

/// An `ALTER SYSTEM` setting that replaces the delay of a delayed standby.
pub(crate) fn delay_override(settings: &SettingFacts) -> Option<(String, String)> {
    let mut all = settings.in_files.iter();
    all.any(|setting| setting.name == APPLY_DELAY && setting.is_from_alter_system())
        .then(|| (APPLY_DELAY.to_owned(), ALTER_SYSTEM.to_owned()))
}

struct Known {
    source: String,
    found_at: Instant,
    rewritten_at: Instant,
}

/// The overrides that are not removed yet.
#[derive(Default)]
pub(crate) struct Drift(BTreeMap<String, Known>);

impl Drift {
    /// Requests a rewrite for each new override, and reports each one that is gone. `seen_by_jobs`
    /// names `ALTER SYSTEM` overrides that may have come and gone since the last audit.
    pub(crate) fn update(
        &mut self,
        me: &MemberId,
        current: Overrides,
        seen_by_jobs: BTreeSet<String>,
        now: Instant,
        audit: &mut Audit,
    ) {
        let mut gone: Overrides =
            seen_by_jobs.into_iter().map(|name| (name, ALTER_SYSTEM.to_owned())).collect();
        gone.extend(self.0.iter().map(|(name, known)| (name.clone(), known.source.clone())));
        gone.retain(|name, _| !current.contains_key(name));
        for (name, source) in gone {
            self.0.remove(&name);
            let text = format!("{me}: set {name} back; it was changed through {source}");
            audit.repairs.push(("enforce-settings", text));
        }
        for (name, source) in current {
            let known = self.0.entry(name.clone()).or_insert_with(|| {
                audit.rewrite = true;
                Known { source, found_at: now, rewritten_at: now }
            });
            if now - known.rewritten_at >= RETRY_INTERVAL {
                (audit.rewrite, known.rewritten_at) = (true, now);
            }
            if now - known.found_at >= WARN_AFTER {
                audit.findings.warnings.push(
                    Condition::ManagedParameterChanged.of_part(me, &name).warning(
                        format!("on {me}, {name} was changed through {}", known.source),
                        "replication or durability depends on it, and sempre could not set it back",
                        "remove the setting there, and reload the server",
                    ),
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn override_is_rewritten_then_warned_about_then_reported_once() {
        let (me, start) = (MemberId::new("a").unwrap(), Instant::now());
        let mut drift = Drift::default();
        let mut at = |seconds, present: bool, seen_by_job: bool| {
            let current = present.then(|| ("fsync".to_owned(), ALTER_SYSTEM.to_owned()));
            let seen = seen_by_job.then(|| "fsync".to_owned()).into_iter().collect();
            let (mut audit, now) = (Audit::default(), start + Duration::from_secs(seconds));
            drift.update(&me, current.into_iter().collect(), seen, now, &mut audit);
            (audit.rewrite, audit.findings.warnings.len(), audit.repairs.len())
        };
        assert_eq!(at(0, true, false), (true, 0, 0));
        assert_eq!(at(1, true, true), (false, 0, 0));
        assert_eq!(at(3, true, false), (false, 1, 0));
        assert_eq!(at(30, true, false), (true, 1, 0));
        assert_eq!(at(31, false, true), (false, 0, 1));
        assert_eq!(at(32, false, false), (false, 0, 0));
        assert_eq!(at(33, false, true), (false, 0, 1));
    }
}
