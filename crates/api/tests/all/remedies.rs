//! Runs the commands that warnings name against the cluster state. Each must be accepted, and must
//! end its condition once the agents have done what it requests.

use crate::{
    common::{NOW, change_database, change_record, id, pair, silence, snapshot},
    repositories::{proof, with_repository},
};
use sempre_api::{Snapshot, policy_edit::apply_policy_changes, status::status};
use sempre_decide::restart::restart_refusal;
use sempre_model::{
    Command,
    Condition::{self, *},
    FeatureLevel, Lsn, Warning,
    access::{AccessToken, Role},
    backup::{BackupChange, BackupEnded, BackupResult},
    cluster_state::Switchover,
    command::Change,
    condition::Remedy,
    observation::ProcessState,
    operation::OperationChange,
    restart::ScheduledRestart,
    site::SiteChange,
    software::Programs,
    webhook::{Url, Webhook, WebhookChange},
};
use serde_json::json;

const DAY_MS: u64 = 86_400_000;

/// A condition, and a change that makes it in a healthy cluster.
type Case = (Condition, fn(&mut Snapshot));

const CASES: &[Case] = &[
    (Paused, |it| apply(it, Change::SetPaused(true))),
    (Maintenance, |it| apply(it, Change::SetMaintenance(true))),
    (LeaseHeld, |it| {
        let generation = it.record.generation;
        apply(it, Change::BeginHold { generation, limit_ms: Some(60_000) });
    }),
    (SwitchoverPending, |it| apply(it, Change::RequestSwitchover(Switchover::new(None, None)))),
    (SwitchoverScheduled, |it| {
        apply(it, Change::RequestSwitchover(Switchover::new(None, Some(NOW + DAY_MS))));
    }),
    (RestartScheduled, |it| {
        let (at_unix_ms, only_if) = (NOW + DAY_MS, Default::default());
        let wish = ScheduledRestart { at_unix_ms, only_if, timeout_seconds: None };
        apply(it, Change::ScheduleRestart { member: id("m2"), wish });
    }),
    (RestartNeeded, |it| needs_restart(it, &["m2"], "shared_buffers")),
    (RestartNeeded, |it| needs_restart(it, &["m1", "m2", "m3"], "max_connections")),
    (DatabaseDown, |it| {
        apply(it, Change::SetPaused(true));
        set_process(it, "m2", ProcessState::Crashed);
    }),
    (DatabaseDown, |it| {
        apply(it, Change::SetMaintenance(true));
        set_process(it, "m2", ProcessState::Crashed);
    }),
    (DatabaseDown, |it| {
        apply(it, Change::SetPaused(true));
        apply(it, Change::SetMaintenance(true));
        set_process(it, "m2", ProcessState::Hung);
    }),
    (ProgramsReplaced, |it| replace_programs(it, false)),
    (ProgramsReplaced, |it| {
        apply(it, Change::SetMaintenance(true));
        replace_programs(it, false);
    }),
    (ProgramsIncompatible, |it| {
        change_database(it, "m2", |database| database.streaming_from = None);
        replace_programs(it, true);
    }),
    (DatabaseDoesNotStart, |it| set_process(it, "m1", ProcessState::Failing("error".into()))),
    (DatabaseDoesNotStart, |it| set_process(it, "m2", ProcessState::Failing("error".into()))),
    (NotReplicating, |it| change_database(it, "m2", |database| database.streaming_from = None)),
    (ReinitPending, |it| {
        apply(it, Change::RequestReinit(id("m2")));
        set_process(it, "m1", ProcessState::Crashed);
    }),
    (LogRetained, |it| retains(it, 6 << 30)),
    (LogBeyondLimit, |it| retains(it, 9 << 30)),
    (PreferredMemberUnusable, |it| set(it, "preferred_member=m9")),
    (PreferredZoneUnusable, |it| {
        change_record(it, |state| {
            state.members.get_mut(&id("m2")).unwrap().zone = Some("a".into())
        });
        set(it, "preferred_zone=b");
    }),
    (TokenExpiring, |it| has_token(it, NOW + 1)),
    (TokenExpired, |it| has_token(it, NOW)),
    (WebhookFailing, |it| {
        let webhook = Webhook { url: Url("a".into()), delivered: 0, error: Some("404".into()) };
        change_record(it, |state| state.webhooks.receivers = [("ops".into(), webhook)].into());
    }),
    (StandbySiteUnreachable, |it| pair(it, false, DAY_MS)),
    (BackupFailed, |it| {
        let ended = BackupEnded { member: id("m2"), at_unix_ms: NOW, outcome: Err("full".into()) };
        change_record(it, |state| state.backups.ended = [("main".into(), ended)].into());
    }),
    (BackupOverdue, |it| set(it, "backup_interval_ms=10min")),
    (BackupAnomaly, |it| back_up(it, "main", &["the size has halved"])),
    (DrillFailed, |it| {
        let (repository, outcome) = ("main".into(), Err("damaged".into()));
        backup_change(it, BackupChange::Prove { repository, outcome });
    }),
    (DrillOverdue, |it| set(it, "drill_interval_ms=10h")),
    (RestoreUntested, |it| set(it, "backup_rto_ms=1h")),
];

fn set_process(snapshot: &mut Snapshot, name: &str, process: ProcessState) {
    change_database(snapshot, name, |database| database.process = process);
}

fn needs_restart(snapshot: &mut Snapshot, names: &[&str], parameter: &str) {
    for name in names {
        change_database(snapshot, name, |it| it.pending_restart = vec![parameter.into()]);
    }
}

fn replace_programs(snapshot: &mut Snapshot, blocks_replication: bool) {
    let replaced = Some("/bin/server".to_owned());
    let programs = Programs { replaced, blocks_replication, ..Programs::default() };
    let seen = &mut snapshot.seen.get_mut(&id("m2")).unwrap().observation;
    seen.diagnostics.get_or_insert_default().programs = Some(programs);
}

fn retains(snapshot: &mut Snapshot, bytes: u64) {
    set(snapshot, "slot_max_wal_bytes=8GB");
    for name in ["m1", "m2"] {
        change_database(snapshot, name, |it| (it.lsn, it.replay_lsn) = (Lsn(bytes), Lsn(bytes)));
    }
    silence(snapshot, "m3", 60_000);
    change_record(snapshot, |state| state.sync.members = [id("m2")].into());
}

fn has_token(snapshot: &mut Snapshot, expires_unix_ms: u64) {
    set(snapshot, "restrict_anonymous_reads=true");
    let (created_unix_ms, expires_unix_ms) = (NOW - DAY_MS, Some(expires_unix_ms));
    let token =
        AccessToken { role: Role::Viewer, hash: "h".into(), created_unix_ms, expires_unix_ms };
    apply(snapshot, Change::SetAccess { name: "router".into(), token: Some(token) });
}

/// Applies a change with the checks of the Raft leader.
fn apply(snapshot: &mut Snapshot, change: Change) {
    change_record(snapshot, |state| {
        state.check_barrier(&change).unwrap();
        state.apply(&Command { at_unix_ms: NOW, change }).unwrap();
    });
}

fn backup_change(snapshot: &mut Snapshot, change: BackupChange) {
    apply(snapshot, Change::Backup(Box::new(change)));
}

fn set(snapshot: &mut Snapshot, assignment: &str) {
    let (key, value) = assignment.split_once('=').unwrap();
    let policy = apply_policy_changes(&snapshot.record.policy, &[(key.into(), value.into())]);
    apply(snapshot, Change::SetPolicy { policy: Box::new(policy.unwrap()), expect_version: None });
}

fn back_up(snapshot: &mut Snapshot, name: &str, alarms: &[&str]) {
    let (repository, member) = (name.to_owned(), id("m2"));
    backup_change(snapshot, BackupChange::Order { repository, member, full: false });
    let made = json!({"id": "b1", "bytes": 1, "stored_bytes": 1, "took_ms": 1, "alarms": alarms});
    let outcome = Ok(serde_json::from_value::<BackupResult>(made).unwrap());
    let version = snapshot.record.version;
    backup_change(snapshot, BackupChange::End { repository: name.into(), version, outcome });
}

/// Gives a member the database that it has in the healthy cluster.
fn start(cluster: &mut Snapshot, name: &str) {
    let healthy = snapshot("m1").database(&id(name)).cloned().unwrap();
    change_database(cluster, name, |database| *database = healthy);
    if let Some(found) = &mut cluster.seen.get_mut(&id(name)).unwrap().observation.diagnostics {
        found.programs = None;
    }
}

/// Makes the changes of a command, and then those of the agents that execute it.
fn run(it: &mut Snapshot, command: &str) {
    let command = command.replace("MEMBER", "m2").replace("ZONE", "a");
    match Vec::from_iter(command.split(' '))[..] {
        ["resume"] => apply(it, Change::SetPaused(false)),
        ["maintenance", "off"] => apply(it, Change::SetMaintenance(false)),
        ["maintenance", "off", "--force"] => {
            let version = it.record.hold.unwrap().version;
            apply(it, Change::EndHold { version, why: String::new() });
        }
        ["switchover", "--cancel"] => apply(it, Change::CancelSwitchover),
        ["restart", name, "--cancel"] => apply(it, Change::CancelRestart(id(name))),
        ["restart", "--rolling"] => {
            assert!(!it.record.paused, "a paused cluster refuses it");
            ["restart m2", "restart m3", "restart m1"].into_iter().for_each(|step| run(it, step));
        }
        ["restart", name] => {
            assert_eq!(it.with_view(|view| restart_refusal(view, &id(name))), None);
            // The agent restarts no server that hangs.
            assert_ne!(it.database(&id(name)).unwrap().process, ProcessState::Hung);
            apply(it, Change::RequestRestart(id(name)));
            apply(it, Change::RestartDone(id(name)));
            start(it, name);
        }
        ["reinit", name] => {
            assert!(status(it).writable, "a clone needs a source");
            apply(it, Change::RequestReinit(id(name)));
            apply(it, Change::ReinitDone(id(name)));
            start(it, name);
        }
        ["operations", "--cancel", number] => {
            apply(it, Change::Operation(OperationChange::Cancel(number.parse().unwrap())));
        }
        ["remove", name] => apply(it, Change::RemoveMember { name: id(name), force: false }),
        ["config", "set", assignment] => set(it, assignment),
        ["access", "remove", name] => {
            apply(it, Change::SetAccess { name: name.into(), token: None })
        }
        ["webhook", "add", name, url] => {
            let (name, url) = (name.into(), Url(url.into()));
            apply(it, Change::Webhook(WebhookChange::Put { name, url }));
        }
        ["site", "remove"] => apply(it, Change::Site(Box::new(SiteChange::Remove))),
        ["backup", "run", "--repository", name] => back_up(it, name, &[]),
        ["backup", "accept", backup] => {
            let (repository, backup) = ("main".into(), backup.into());
            backup_change(it, BackupChange::Accept { repository, backup });
        }
        ["drill", "restore", "--repository", name] => {
            backup_change(it, BackupChange::Prove { repository: name.into(), outcome: proof(1) });
        }
        _ => panic!("`{command}` is unknown"),
    }
    let is_down = matches!(
        it.database(&id("m2")).unwrap().process,
        ProcessState::Crashed | ProcessState::Hung
    );
    if is_down && !it.record.paused {
        start(it, "m2");
    }
}

/// The commands in a text, without the word `sempre`.
fn commands(text: &str) -> Vec<&str> {
    text.split('`').filter_map(|part| part.strip_prefix("sempre ")).collect()
}

/// Checks that the table lists the commands of a warning in their order, and that a
/// reinitialization concerns its subject.
fn assert_listed(warning: &Warning) {
    let listed = warning.condition().unwrap().remedies();
    let position = |command: &str| {
        let names = |it: &Remedy| it.command().is_some_and(|words| command.starts_with(words));
        let at = listed.iter().position(names).unwrap_or_else(|| panic!("{warning:?}"));
        assert!(listed[at] != Remedy::Reinit || command.ends_with(warning.owner()), "{warning:?}");
        at
    };
    let positions = Vec::from_iter(commands(&warning.what_to_do).into_iter().map(position));
    assert!(positions.is_sorted(), "{warning:?}");
}

#[test]
fn each_named_command_is_accepted_and_ends_its_condition() {
    for (condition, make) in CASES {
        println!("{condition:?}");
        let mut snapshot = with_repository();
        change_record(&mut snapshot, |state| state.feature_level = FeatureLevel::SUPPORTED);
        let find = |it: &Snapshot| status(it).oddities.into_iter().find(|it| it.is(*condition));
        assert_eq!(find(&snapshot), None);
        make(&mut snapshot);
        let warning = find(&snapshot).expect("the condition is shown");
        assert_listed(&warning);
        let alternatives = warning.what_to_do.split("; ").flat_map(|part| part.split(", or "));
        // A scrub investigates an anomaly, and does not end it.
        let is_remedy = |it: &Vec<&str>| !it.is_empty() && *it != ["scrub"];
        let alternatives = Vec::from_iter(alternatives.map(commands).filter(is_remedy));
        assert!(!alternatives.is_empty(), "{warning:?}");
        for alternative in alternatives {
            let mut after = snapshot.clone();
            alternative.iter().for_each(|command| run(&mut after, command));
            assert_eq!(find(&after), None, "after {alternative:?}");
        }
    }
}

/// The first backup after damage has an anomaly, and `backup prune` removes nothing while it is open.
#[test]
fn advice_for_a_damaged_repository_accepts_the_anomaly_before_it_prunes() {
    let mut snapshot = with_repository();
    change_record(&mut snapshot, |state| {
        state.backups.damage.insert("main".into(), "a pack is damaged".into());
    });
    let warning = status(&snapshot).oddities.into_iter().find(|it| it.is(RepositoryDamaged));
    let warning = warning.expect("the condition is shown");
    let expected = ["backup accept ID", "backup prune", "backup verify --repository main"];
    assert_eq!(commands(&warning.what_to_do), expected);
    let listed = warning.condition().unwrap().remedies();
    assert!(listed.iter().any(|it| it.command() == Some("backup accept")));
}

#[test]
fn advice_for_checksum_failures_in_a_backup_begins_with_a_scrub() {
    let mut snapshot = with_repository();
    back_up(&mut snapshot, "main", &["checksum failures in 1 pages: 30 in base/5/16394"]);
    let warning = status(&snapshot).oddities.into_iter().find(|it| it.is(BackupAnomaly));
    let advice = warning.expect("the condition is shown").what_to_do;
    assert_eq!(advice.split('`').nth(1), Some("sempre scrub"), "{advice}");
}
