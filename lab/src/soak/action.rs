//! The commands and faults of a soak test, and their seeded choice.

use super::damage::Ledger;
use crate::{
    dataset::hash,
    engine::Engine,
    faults::Fault,
    load::Load,
    rig::Rig,
    runner,
    sempre::{Cluster, FIRST},
};
use anyhow::Result;
use std::time::Duration;

/// How long a fault lasts at most once writes have resumed. It is longer than a lease.
const FAULT_MAX: Duration = Duration::from_millis(2_500);
/// MySQL suspects a member after 5 s of silence, and expels it some seconds later. That can happen after
/// a short partition has ended, and belongs to its round.
const EXPULSION_DELAY: Duration = Duration::from_secs(10);

/// One round in so many damages pages.
const DAMAGE_EVERY: u64 = 3;

/// What happens in a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Switchover,
    Restart,
    RollingRestart,
    Reinit,
    ReinitFromBackup,
    RemoveAndJoin,
    Backup,
    Prune,
    Verify,
    Drill,
    RotateSecrets,
    RotateBackupKey,
    SetPolicy,
    SetParameter,
    Reload,
    Pause,
    Maintenance,
    Compare,
    Damage,
    Fault(Fault),
}

/// The relative frequencies of the other actions. Slow ones are rare, so that the average round is
/// short.
const WEIGHTS: [(Action, u64); 33] = [
    (Action::Switchover, 12),
    (Action::Restart, 6),
    (Action::RollingRestart, 1),
    (Action::Reinit, 3),
    (Action::ReinitFromBackup, 2),
    (Action::RemoveAndJoin, 3),
    (Action::Backup, 10),
    (Action::Prune, 3),
    (Action::Verify, 2),
    (Action::Drill, 1),
    (Action::RotateSecrets, 3),
    (Action::RotateBackupKey, 2),
    (Action::SetPolicy, 4),
    (Action::SetParameter, 4),
    (Action::Reload, 2),
    (Action::Pause, 2),
    (Action::Maintenance, 3),
    (Action::Compare, 3),
    (Action::Fault(Fault::DatabaseKilled), 6),
    (Action::Fault(Fault::HostLost), 4),
    (Action::Fault(Fault::CutOff), 3),
    (Action::Fault(Fault::OneWayIn), 1),
    (Action::Fault(Fault::OneWayOut), 1),
    (Action::Fault(Fault::Hung), 2),
    (Action::Fault(Fault::NetworkALost), 1),
    (Action::Fault(Fault::NetworkBLost), 1),
    (Action::Fault(Fault::StandbyLost), 3),
    (Action::Fault(Fault::StandbyCutOff), 3),
    (Action::Fault(Fault::HostPaused), 1),
    (Action::Fault(Fault::AgentKilled), 2),
    (Action::Fault(Fault::AgentGone), 2),
    (Action::Fault(Fault::AgentPaused), 2),
    (Action::Fault(Fault::GuardKilled), 2),
];

/// The action of one round, and the members that it may concern.
#[derive(Clone, Debug)]
pub struct Round {
    pub action: Action,
    pub primary: String,
    /// Any standby.
    pub standby: String,
    /// A standby other than the first member, whose agent runs throughout so that a leak shows.
    expendable: String,
    /// The source of further choices.
    random: u64,
}

impl Round {
    /// Chooses a round from the seed, its number and the current primary. Undiscovered damage is
    /// followed by more damage or by a fault, because it may rightly make a command fail.
    pub fn choose(
        key: (u64, u32),
        engine: Engine,
        hosts: &[String],
        primary: &str,
        is_damaged: bool,
    ) -> Self {
        let standbys = || hosts.iter().filter(|host| *host != primary).cloned();
        let has_expendable = standbys().any(|host| host != FIRST);
        let is_possible = |action: &Action| match action {
            Action::RemoveAndJoin | Action::Maintenance | Action::Fault(Fault::StandbyLost) => {
                has_expendable
            }
            Action::Fault(Fault::HostLost | Fault::AgentKilled | Fault::AgentGone)
                if primary == FIRST =>
            {
                false
            }
            Action::Fault(fault) => fault.applies_to(engine),
            _ => true,
        };
        let actions = WEIGHTS.iter().flat_map(|(action, weight)| (0..*weight).map(|_| *action));
        let actions = actions.filter(|action| !is_damaged || matches!(action, Action::Fault(_)));
        let action = Some(pick(actions.collect(), hash((key, "action")))).filter(is_possible);
        let action = match action {
            _ if hash((key, "damage")).is_multiple_of(DAMAGE_EVERY) => Action::Damage,
            Some(action) => action,
            None if is_damaged => Action::Fault(Fault::DatabaseKilled),
            None => Action::Switchover,
        };
        Self {
            action,
            primary: primary.to_owned(),
            standby: pick(standbys().collect(), hash((key, "standby"))),
            expendable: pick(
                standbys().filter(|host| host != FIRST || !has_expendable).collect(),
                hash(key),
            ),
            random: hash((key, "more")),
        }
    }

    /// Whether a change of the primary in this round would be a false failover.
    pub fn keeps_primary(&self) -> bool {
        !matches!(
            self.action,
            Action::Switchover
                | Action::Restart
                | Action::RollingRestart
                | Action::Damage
                | Action::Fault(_)
        )
    }

    /// Whether the round may end without a scrub, so that the next one meets its damage.
    pub fn hides_damage(&self) -> bool {
        self.action == Action::Damage && hash((self.random, "hide")).is_multiple_of(2)
    }

    /// Performs the action. The cluster may still be recovering afterwards.
    pub async fn perform(
        &self,
        cluster: &mut Cluster,
        load: &Load,
        ledger: &mut Ledger,
    ) -> Result<()> {
        let Self { primary, standby, expendable, random, .. } = self;
        let (engine, value) = (cluster.base().engine, 8_192 + random % 64 * 1_024);
        let line = match self.action {
            Action::Switchover => format!("switchover --yes --to {standby}"),
            Action::Restart => format!("restart {}", pick(vec![primary, standby], *random)),
            Action::RollingRestart => "restart --rolling".into(),
            Action::Reinit => format!("reinit --yes {standby}"),
            Action::ReinitFromBackup => format!("reinit --yes {standby} --from-backup"),
            Action::RemoveAndJoin => {
                // With a tie-breaker, one of two voters is removed only after it has stopped.
                if cluster.base().topology.hosts().len() == 2 {
                    cluster.base().topology.power_off(expendable)?;
                }
                cluster.operate(&["remove", "--yes", expendable]).await?;
                cluster.erase(expendable)?;
                return cluster.join(expendable).await;
            }
            Action::Backup => "backup run".into(),
            Action::Prune => "backup prune --yes".into(),
            Action::Verify => "backup verify".into(),
            Action::Drill => {
                let dir = cluster.base().folder("drill", engine.user())?.join("data");
                let drill = ["drill", "restore", "--target", &dir.to_string_lossy()];
                return cluster.operate(&drill).await.map(drop);
            }
            Action::RotateSecrets if cluster.base().group => "rotate --yes token".into(),
            // The writers read the CA only once.
            Action::RotateSecrets if engine == Engine::Mongodb => {
                "rotate --yes token admin-password".into()
            }
            Action::RotateSecrets => "rotate --yes".into(),
            Action::RotateBackupKey => "backup key --rotate".into(),
            Action::SetPolicy => format!("config set route_hold_max={value}"),
            Action::SetParameter => match engine {
                Engine::Postgresql => format!("config set parameters.work_mem={value}"),
                Engine::Mongodb => format!("config set parameters.cursorTimeoutMillis={value}"),
                _ => format!("config set parameters.join_buffer_size={value}"),
            },
            Action::Reload => "reload".into(),
            Action::Pause => {
                cluster.operate(&["pause"]).await?;
                "resume".into()
            }
            Action::Maintenance => {
                cluster.operate(&["maintenance", "on"]).await?;
                Fault::AgentRestarted.inject(cluster, expendable, standby).await?;
                Fault::AgentRestarted.heal(cluster, expendable, standby).await?;
                "maintenance off".into()
            }
            Action::Compare => return cluster.compare().await,
            Action::Damage => return ledger.damage(cluster, *random).await,
            Action::Fault(fault) => {
                let members = (primary.as_str(), expendable.as_str());
                let lasts = fault.lasts().min(FAULT_MAX);
                runner::inject_and_heal(cluster, fault, members, load, lasts).await?;
                let is_partition = matches!(
                    fault,
                    Fault::CutOff | Fault::StandbyCutOff | Fault::OneWayIn | Fault::OneWayOut
                );
                if is_partition && engine == Engine::Mysql && cluster.base().group {
                    tokio::time::sleep(EXPULSION_DELAY).await;
                }
                return Ok(());
            }
        };
        cluster.operate(&Vec::from_iter(line.split(' '))).await.map(drop)
    }
}

pub(super) fn pick<T>(mut choices: Vec<T>, random: u64) -> T {
    let index = random % choices.len() as u64;
    choices.swap_remove(index as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rounds(seed: u64, primary: &str) -> Vec<Round> {
        let hosts = ["h1", "h2", "h3"].map(String::from);
        let choose =
            |number| Round::choose((seed, number), Engine::Postgresql, &hosts, primary, false);
        (0..2_000).map(choose).collect()
    }

    #[test]
    fn seed_determines_the_rounds_and_every_action_occurs() {
        let actions = |seed| Vec::from_iter(rounds(seed, "h2").iter().map(|round| round.action));
        let chosen = actions(1);
        assert_eq!(chosen, actions(1));
        assert_ne!(chosen, actions(2));
        assert!(WEIGHTS.iter().all(|(action, _)| chosen.contains(action)));
    }

    #[test]
    fn undiscovered_damage_is_followed_by_a_fault_or_in_a_third_of_the_rounds_by_damage() {
        let hosts = ["h1", "h2", "h3"].map(String::from);
        let choose = |number| Round::choose((1, number), Engine::Mariadb, &hosts, FIRST, true);
        let mut actions = Vec::from_iter((0..3_000).map(|number| choose(number).action));
        actions.retain(|action| !matches!(action, Action::Fault(_)));
        assert!(actions.iter().all(|action| *action == Action::Damage));
        assert!((900..1_100).contains(&actions.len()), "{}", actions.len());
    }

    #[test]
    fn first_member_never_loses_its_agent() {
        assert!(rounds(1, "h2").iter().all(|round| round.expendable == "h3"));
        let fatal = [Fault::HostLost, Fault::AgentKilled, Fault::AgentGone].map(Action::Fault);
        assert!(rounds(1, FIRST).iter().all(|round| !fatal.contains(&round.action)));
    }
}
