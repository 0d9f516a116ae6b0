//! The warnings about a member's file systems.

use crate::{
    codes,
    snapshot::Snapshot,
    status::{self, MemberStatus},
    units::{show_bytes, show_ms},
};
use sempre_decide::storage::{faster_peers_us, has_sound_peer, serves_alone, target_with_room};
use sempre_model::{
    Condition, MemberId, Observation, Phase, Warning,
    engine::Positions,
    observation::DiskState,
    storage::{Contents, FileSystem, NEARLY_FULL_DIVISOR},
};

pub(super) fn warnings(
    snapshot: &Snapshot,
    member: &MemberStatus,
    seen: &Observation,
    found: &mut Vec<Warning>,
) {
    let name = &member.name;
    for it in &seen.file_systems {
        let disk = format!("the disk of {name} at {} ({})", it.path, it.contents_text());
        match status::member::disk(&it.state) {
            Some(failure) => {
                let what = format!("{disk} failed its health check: {failure}");
                found.push(failing(snapshot, name, it, what));
                found.extend(few_inodes(name, it, &disk));
            }
            None => {
                found.extend(few_inodes(name, it, &disk).or_else(|| filling(name, it, &disk)));
                found.extend(slow(snapshot, name, it, &disk));
            }
        }
    }
}

fn failing(snapshot: &Snapshot, name: &MemberId, it: &FileSystem, what: String) -> Warning {
    let is_full = it.state == DiskState::Full;
    let mut why = match is_full {
        true => "the file system has no space left".to_owned(),
        false => "a test write and fsync did not succeed".to_owned(),
    };
    if let Some(reason) = why_primary_stays(snapshot, name, is_full) {
        why += &format!("; {name} stays the primary, because {reason}");
    }
    let mut next = remedy(snapshot, name, &it.state, &it.contents);
    if let Some(reserve) = it.reserve.as_ref().filter(|_| is_full) {
        let size = show_bytes(reserve.bytes);
        next += &format!("; to get {size} for that work, delete {}", reserve.path);
    }
    Condition::DiskFailing.of(name).warning(what, why, next)
}

fn why_primary_stays(snapshot: &Snapshot, name: &MemberId, is_full: bool) -> Option<String> {
    let state = &snapshot.record;
    if state.primary.as_ref() != Some(name) || state.phase != Phase::Serving {
        return None;
    }
    snapshot.with_view(|view| {
        if state.paused {
            Some("the cluster is paused".to_owned())
        } else if !has_sound_peer(view, name) {
            Some("no standby has sound disks".to_owned())
        } else if is_full && state.topology().has_standbys() {
            target_with_room(view, name).err()
        } else if serves_alone(view, name) {
            Some("no standby is known to have every commit".to_owned())
        } else {
            None
        }
    })
}

fn remedy(
    snapshot: &Snapshot,
    name: &MemberId,
    state: &DiskState,
    contents: &[Contents],
) -> String {
    if *state != DiskState::Full {
        return format!("check the disk of {name}: free space, mount state and kernel log");
    }
    let has_log = contents.iter().any(|it| matches!(it, Contents::Data | Contents::Log));
    let hint = match snapshot.record.capabilities().positions {
        _ if !has_log => "look for large files on that file system",
        Positions::Bytes => "WAL retained for an unreachable member is the usual cause",
        _ if !snapshot.record.topology().has_log() => "checkpoints and backups need space",
        Positions::Transactions => "check the size of the binary logs",
        Positions::Timestamps => "check the size of the oplog",
    };
    format!("free disk space on {name}; {hint} ({})", codes::DISK_FULL)
}

fn few_inodes(name: &MemberId, it: &FileSystem, disk: &str) -> Option<Warning> {
    let free = show_bytes(it.space.filter(|space| space.lacks_inodes)?.free_bytes);
    Some(Condition::DiskNearlyFull.of(name).warning(
        format!("{disk} has few or no free inodes"),
        format!("each new file needs one, even though {free} are free"),
        format!("delete small files on the file system of {}; `df -i` counts them", it.path),
    ))
}

fn filling(name: &MemberId, it: &FileSystem, disk: &str) -> Option<Warning> {
    let space = it.space?;
    let free = show_bytes(space.free_bytes);
    let next = format!("free space on the file system of {}, or enlarge it", it.path);
    let left = it.full_in_ms.map(|ms| format!("will be full in about {}", show_ms(ms)));
    if space.is_nearly_full() {
        let left = left.map(|left| format!(", and {left}")).unwrap_or_default();
        return Some(Condition::DiskNearlyFull.of(name).warning(
            format!("{disk} is nearly full{left}"),
            format!("less than {} % of it is free ({free})", 100 / NEARLY_FULL_DIVISOR),
            next,
        ));
    }
    Some(Condition::DiskFilling.of(name).warning(
        format!("{disk} {}", left?),
        format!("its free space has fallen steadily, to {free}"),
        next,
    ))
}

fn slow(snapshot: &Snapshot, name: &MemberId, it: &FileSystem, disk: &str) -> Option<Warning> {
    let own_us = it.latency_us?;
    let peers_us = snapshot.with_view(|view| faster_peers_us(view, name, it))?;
    Some(Condition::DiskSlow.of(name).warning(
        format!("{disk} is much slower than those of the other members"),
        format!(
            "a test write and fsync usually takes {} there, and {} on the others",
            show_ms(own_us / 1_000),
            show_ms(peers_us.div_ceil(1_000))
        ),
        format!(
            "check the disk of {name}, its load and its kernel log; if {name} is the primary, run `sempre switchover`"
        ),
    ))
}
