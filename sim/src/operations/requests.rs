//! An operator who requests and cancels any operation at any moment, and the agents' reports.

use crate::{Scenario, archive::REPOSITORY, database::Running, scenario, world::World};
use sempre_decide::{major_upgrade, operations::cancel_refusal};
use sempre_model::{
    ClusterState,
    backup::BackupChange,
    cluster_state::Switchover,
    command::Change,
    major_upgrade::UpgradeChange,
    operation::{Kind, OperationChange},
    rotation::{Alternates, RotationChange},
};

/// The interval between two rounds of an agent's reports, ms.
const REPORT_MS: u64 = 250;

impl Scenario {
    /// A cluster, a group or a pair of sites, in which most events are requests.
    pub fn with_operations(seed: u64) -> Self {
        let usual = if seed.is_multiple_of(3) {
            Self::with_sites(seed, None)
        } else {
            Self::new(seed, None)
        };
        Self {
            operations: true,
            kind: scenario::Kind::Storm,
            rollbacks: false,
            compares: false,
            ..usual
        }
    }
}

fn rotation(change: RotationChange) -> Change {
    Change::Rotation(Box::new(change))
}

impl World {
    /// Sends a random request to member `m`.
    pub(crate) fn request_operation(&mut self, m: usize) {
        if let Some(change) = self.random_request(m) {
            self.stats.count("operator: any operation");
            self.ask_leader(m, change);
            self.interrupt_soon();
        }
    }

    fn random_request(&mut self, m: usize) -> Option<Change> {
        let (record, member) = (self.members[m].agent.state.record.clone(), self.names[m].clone());
        let major =
            record.cluster.as_ref().filter(|_| self.members[m].agent.up)?.major_version? + 1;
        let (choice, random, voters) =
            (self.rng.index(14), self.rng.index(1 << 30), self.voters(m));
        let view = self.view(m, &voters);
        Some(match choice {
            0..5 if !self.makes_groups() => {
                major_upgrade::check(&view).ok()?;
                let (expect, bin_dir) = (record.generation, Default::default());
                Change::Upgrade(UpgradeChange::Begin { expect, bin_dir, major })
            }
            5 | 6 => {
                let next = Alternates { token: Some(random.to_string()), ..Alternates::default() };
                rotation(RotationChange::Begin { next, held: random.is_multiple_of(3) })
            }
            7 => rotation(RotationChange::Proceed),
            8 => Change::RequestSwitchover(Switchover::now(None)),
            9 => Change::RequestRestart(member),
            10 => Change::Operation(OperationChange::BeginRollingRestart),
            11 => Change::Backup(Box::new(BackupChange::Order {
                repository: REPOSITORY.into(),
                member,
                full: false,
            })),
            _ => {
                let running = || record.operations.running();
                let id = running().nth(random.checked_rem(running().count())?)?.id;
                cancel_refusal(&view, id)
                    .is_none()
                    .then_some(Change::Operation(OperationChange::Cancel(id)))?
            }
        })
    }

    /// Proposes what an agent reports about the operations, and what their commands request next.
    pub(crate) fn report_operations(&mut self, m: usize) {
        let (now, record) = (self.clock(m), self.members[m].agent.state.record.clone());
        if !self.scenario.operations || now < self.members[m].agent.reported_at + REPORT_MS {
            return;
        }
        self.members[m].agent.reported_at = now;
        let (me, runs) = (self.names[m].clone(), self.members[m].db.running == Running::Up);
        let finishes = !self.storm || self.rng.chance(100);
        for operation in record.operations.running() {
            let is_mine = operation.member.as_ref() == Some(&me);
            let end = Change::Operation(OperationChange::End { id: operation.id, failure: None });
            let change = match operation.kind {
                Kind::Restart | Kind::Reinit => {
                    (is_mine && runs && record.awaits_start(operation)).then_some(end)
                }
                Kind::RollingRestart => finishes.then_some(end),
                Kind::Backup if is_mine && finishes => {
                    let (repository, outcome) = (REPOSITORY.into(), Err("it is simulated".into()));
                    let version = operation.version;
                    Some(Change::Backup(Box::new(BackupChange::End {
                        repository,
                        version,
                        outcome,
                    })))
                }
                Kind::Rotation => self.rotation_report(m, &record),
                Kind::Upgrade => self.upgrade_commit(m),
                _ => None,
            };
            change.into_iter().for_each(|change| self.ask_leader(m, change));
        }
        self.check_secrets();
    }

    fn rotation_report(&self, m: usize, record: &ClusterState) -> Option<Change> {
        let (current, member) = (record.rotations.current.as_ref()?, self.names[m].clone());
        let all = (0..self.committed.len())
            .filter_map(|site| self.newest_of(site).rotations.current.as_ref());
        // Two primary sites have each begun a rotation, which only an operator can resolve.
        let is_contested = all.filter(|it| !it.is_led_elsewhere()).count() > 1;
        Some(rotation(match current.ready.contains(&member) {
            false => RotationChange::Report { member, version: current.version, waiting: None },
            true if self.storm || current.cancelled => return None,
            true if is_contested => RotationChange::Cancel,
            true => current.held.then_some(RotationChange::Proceed)?,
        }))
    }

    /// Each site accepts the secret that the other one uses.
    fn check_secrets(&mut self) {
        let used = |site| Some(&self.newest_of(site).cluster.as_ref()?.secrets.rest);
        let other = |site| self.newest_of(site).rotations.alternates()?.token.as_ref();
        let accepts = |a, b| {
            used(a).is_none() || used(b).is_none() || used(a) == used(b) || other(a) == used(b)
        };
        if self.has_sites() && !(accepts(0, 1) && accepts(1, 0)) {
            self.violated("secrets-agree", "one site refuses the secret of the other".into());
        }
    }

    /// Checks that every operation has its outcome.
    pub(crate) fn operations_ended(&self) -> Result<(), String> {
        let sites = (0..self.committed.len()).filter(|_| self.scenario.operations);
        // A switchover waits for a target until an operator withdraws it.
        let mut running = sites.flat_map(|site| self.newest_of(site).operations.running());
        let late = running.find(|it| !it.kind.is_switchover() || it.demoted.is_some());
        late.map_or(Ok(()), |operation| Err(format!("{operation:?} has no outcome")))
    }
}
