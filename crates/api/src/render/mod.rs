//! Terminal output for the status and other views. The functions return text and print nothing.
//!
//! The caller chooses the width and whether to use colours (`NO_COLOR`, a pipe).

mod backups;
mod lists;
mod paint;
mod survival;
mod topology;

pub use backups::render_backups;
pub use lists::cause_text;
pub use lists::{
    render_audit, render_clients, render_config, render_events, render_history, render_operations,
    render_replays, render_tokens,
};
pub use paint::{Tone, clean};
pub use survival::survival_facts;
pub use topology::{details as member_details, tone as member_tone};

use crate::{
    status::{ClusterPhase, Status},
    units::{show_ms, show_time_short},
};
use paint::{Paint, wrap};
use sempre_model::condition::{Condition, Severity};

/// The minimum output width, in columns.
pub const WIDTH_MIN: u16 = 40;

/// Renders the status: a summary, the topology and the warnings.
pub fn render_status(status: &Status, colours: bool, width: u16) -> String {
    let width = width.max(WIDTH_MIN);
    let paint = Paint { colours };
    let mut lines = headline(status, paint, width);
    if status.engine.has_database() {
        lines.extend(topology::table(status, colours, width));
        lines.extend(survival::lines(status, paint, width));
    }
    let protected = status
        .protected
        .iter()
        .map(|it| clean(&format!("{} has {}", it.name, it.summary(status.at_unix_ms))));
    let copying = status.copies.iter().filter_map(|it| {
        Some(format!("{} is running", it.jobs.running.as_ref()?.work.describe(&it.name)))
    });
    let operations = status.operations.iter().map(|operation| {
        let why = operation.why.as_deref().unwrap_or_default();
        format!("operation {}, {}: {why}", operation.id, operation.title())
    });
    let sessions = status
        .blocked_sessions
        .iter()
        .map(|it| clean(&format!("{}; {}", it.summary(), it.blocker.what_to_do)));
    let site = status.site.iter().filter_map(|site| site.lost_by_role_change());
    let machines = crate::machines::lines(&status.machines, status.at_unix_ms);
    for text in
        site.chain(protected).chain(machines).chain(copying).chain(operations).chain(sessions)
    {
        lines.extend(wrap(&text, usize::from(width) - 2).iter().map(|line| format!("  {line}")));
    }
    lines.extend(warnings(status, paint, width));
    let mut text = lines.join("\n");
    text.push('\n');
    text
}

fn headline(status: &Status, paint: Paint, width: u16) -> Vec<String> {
    let (mark, tone, state) = match (status.writable, status.paused) {
        _ if !status.engine.has_database() => (
            "●",
            if status.oddities.is_empty() { Tone::Good } else { Tone::Warn },
            "backups of files and images",
        ),
        _ if status.phase == ClusterPhase::Following && status.has_writable_source() => {
            ("●", Tone::Good, "standby site, read-only")
        }
        _ if status.phase == ClusterPhase::Following => {
            ("○", Tone::Bad, "standby site without a primary")
        }
        (true, _) if status.maintenance => ("●", Tone::Warn, "writable, maintenance mode"),
        (false, _) if status.maintenance => {
            ("○", Tone::Bad, "not known to be writable, maintenance mode")
        }
        (true, false) => ("●", Tone::Good, "writable"),
        (true, true) => ("●", Tone::Warn, "writable, paused"),
        (false, false) => ("○", Tone::Bad, "not writable"),
        (false, true) => ("○", Tone::Bad, "not writable, paused"),
    };
    let name =
        if status.cluster.is_empty() { "(no cluster)".into() } else { clean(&status.cluster) };
    let first = format!(
        "{} {}  {}  {}",
        paint.tone(mark, tone),
        paint.bold(&name),
        paint.tone(state, tone),
        paint.dim(&format!(
            "reported by {}, {} UTC",
            status.answered_by,
            show_time_short(status.at_unix_ms)
        ))
    );
    if !status.engine.has_database() {
        return vec![first];
    }
    let mut facts = vec![format!("generation {}", status.generation)];
    match status.phase {
        ClusterPhase::Serving => {}
        _ if status.has(Condition::UpgradeRunning) => facts.push("upgrading".into()),
        ClusterPhase::Promoting if !status.has(Condition::Promoting) => {
            facts.push("starting".into())
        }
        phase => facts.push(phase.to_string()),
    }
    facts.push(match (&status.primary, &status.lease) {
        (Some(primary), Some(lease)) => format!(
            "primary {primary}, lease {} of {}",
            show_ms(lease.remaining_ms),
            show_ms(lease.ttl_ms)
        ),
        (Some(primary), None) if !status.engine.default_topology().has_lease() => {
            format!("primary {primary}")
        }
        (Some(primary), None) => format!("primary {primary}, no confirmed lease"),
        (None, _) => match status.site.as_ref().and_then(|site| site.leader.as_ref()) {
            Some(leader) => format!("standby leader {leader}"),
            None => "no primary".into(),
        },
    });
    if status.phase != ClusterPhase::Following {
        facts.push(waits_for(status));
    }
    facts.extend(status.site.iter().filter_map(|site| {
        let role = if status.phase == ClusterPhase::Following { "primary" } else { "standby" };
        let name = clean(&site.other.as_ref()?.name);
        Some(format!("{role} site {name}, epoch {}, lag {}", site.epoch, site.lag_text()))
    }));
    facts.extend(status.virtual_ips.iter().map(|ip| match &ip.holder {
        Some(holder) => format!("virtual IP {} on {holder}", clean(&ip.address)),
        None => format!("virtual IP {} NOT HELD", clean(&ip.address)),
    }));
    facts.push(match &status.raft.leader {
        Some(leader) => format!(
            "Raft leader {leader}, term {}, {} voter{}{}",
            status.raft.term,
            status.raft.voters,
            if status.raft.voters == 1 { "" } else { "s" },
            if status.raft.quorum { "" } else { ", NO QUORUM" }
        ),
        None => "no Raft leader".into(),
    });
    if let Some(stall) = status.last_stall_ms.filter(|_| status.changes_of_primary > 1) {
        facts.push(format!("last stall {}", show_ms(stall)));
    }
    let mut lines = vec![first];
    let mut line = String::from(" ");
    for fact in facts {
        if line.chars().count() + fact.chars().count() + 3 > usize::from(width) && line.len() > 1 {
            lines.push(std::mem::replace(&mut line, String::from(" ")));
        }
        line.push_str(if line.len() > 1 { " · " } else { " " });
        line.push_str(&fact);
    }
    lines.push(line);
    lines
}

/// The standbys that commits wait for, as a phrase.
pub fn waits_for(status: &Status) -> String {
    use sempre_model::policy::Durability;
    let Some(sync) = &status.sync.observed else { return "commit durability unknown".into() };
    let names = Vec::from_iter(sync.members.iter().map(|name| name.as_str())).join(", ");
    let in_memory = status.engine.default_topology().commits_in_memory();
    match (status.sync.durability, sync.k) {
        (_, 0) if in_memory => "commits are acknowledged from the memory of one data node".into(),
        _ if in_memory => "commits are acknowledged from memory".into(),
        (Durability::Async, 0) => "asynchronous replication".into(),
        (_, 0) => "no synchronous standby".into(),
        (_, 1) if sync.members.is_empty() => "commits wait for a standby".into(),
        (_, k) if sync.members.len() < k => format!("commits wait for {k} standbys"),
        (Durability::Sync, k) => format!("commits wait for the first {k} of {names}"),
        (_, k) => format!("commits wait for any {k} of {names}"),
    }
}

fn warnings(status: &Status, paint: Paint, width: u16) -> Vec<String> {
    if status.oddities.is_empty() {
        return vec![paint.tone("✓ no warnings", Tone::Good)];
    }
    let mut lines = Vec::new();
    for warning in &status.oddities {
        let (indent, mark) = if warning.caused_by.is_some() { ("  ", "↳") } else { ("", "!") };
        let width = usize::from(width) - indent.len();
        let tone = if warning.severity == Severity::Critical { Tone::Bad } else { Tone::Warn };
        for (index, line) in wrap(&warning.what, width - 2).into_iter().enumerate() {
            let mark = if index == 0 { paint.tone(mark, tone) } else { " ".into() };
            lines.push(format!("{indent}{mark} {}", paint.bold(&line)));
        }
        let id = warning.reference().to_string();
        for (label, text) in
            [("why: ", &warning.why), ("do:  ", &warning.what_to_do), ("id:  ", &id)]
        {
            for (index, line) in wrap(text, width - 7).into_iter().enumerate() {
                let label = if index == 0 { label } else { "     " };
                lines.push(format!("{indent}  {}{line}", paint.dim(label)));
            }
        }
    }
    lines
}
