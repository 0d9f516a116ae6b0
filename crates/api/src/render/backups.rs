//! Terminal output for repositories: a table of backups and a chart of the recovery windows.

use super::{
    WIDTH_MIN,
    paint::{Paint, Tone},
};
use crate::{
    backup::{ListedBackup, Listing, Window, gap_text},
    units::{show_bytes, show_ms, show_time_zoned},
};
use comfy_table::{CellAlignment, Table, presets};
use std::ops::RangeInclusive;

/// The maximum width of the chart.
const TIMELINE_COLUMNS_MAX: u16 = 100;

/// Renders the listing of each repository.
pub fn render_backups(listings: &[Listing], now_unix_ms: u64, colours: bool, width: u16) -> String {
    let width = width.max(WIDTH_MIN);
    let paint = Paint { colours };
    let mut text = String::new();
    for listing in listings {
        text += &format!(
            "{}  {}  {} backups, {}\n",
            paint.bold(&listing.repository),
            paint.dim(&listing.place),
            if listing.engine.has_database() {
                listing.backups.len()
            } else {
                listing.files.len() + listing.images.len()
            },
            listing.size_text()
        );
        if listing.backups.is_empty() {
            text += match listing.images.is_empty() && listing.files.is_empty() {
                true => {
                    "  nothing can be restored yet: `sempre backup run` makes the first backup\n"
                }
                false if !listing.engine.has_database() => "",
                false => "  the database has no backup yet: `sempre backup run` makes the first\n",
            };
        } else {
            text += &table(listing, width);
            text.push('\n');
            text += &match listing.engine.capabilities().log_archive {
                true => timeline(listing, now_unix_ms, paint, width),
                false => "  each backup restores the data as they were at its end\n".into(),
            };
            for gap in &listing.gaps {
                let gap = gap_text(listing.engine, *gap);
                text += &format!("  {}\n", paint.tone(&gap, Tone::Bad));
            }
            for failed in listing.failed_replay_texts() {
                text += &format!("  {}\n", paint.tone(&failed, Tone::Bad));
            }
            if let Some(checked) = listing.log_checked_text(now_unix_ms) {
                text += &format!("  {checked}\n");
            }
            text += &protection(listing, now_unix_ms, paint);
            if listing.never_drilled {
                text += "  it has never had a drill: `sempre drill restore` tests a restore\n";
            }
        }
        if !listing.files.is_empty() {
            text += &files(listing, width);
            text.push('\n');
        }
        if !listing.images.is_empty() {
            text += &images(listing, now_unix_ms, width);
            text.push('\n');
        }
        if let Some(damage) = listing.damage_text() {
            text += &format!("  {}\n", paint.tone(&damage, Tone::Bad));
        }
    }
    text
}

/// An empty table whose columns `numbers` are aligned to the right.
fn new_table(header: [&str; 8], numbers: RangeInclusive<usize>, width: u16) -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table.set_width(width);
    table.set_header(header);
    for column in table.column_iter_mut().take(numbers.end() + 1).skip(*numbers.start()) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    table
}

fn table(listing: &Listing, width: u16) -> String {
    let has_positions = listing.backups.iter().any(|backup| backup.position.is_some());
    let position = if has_positions { "position" } else { "WAL up to" };
    let header = ["  backup", "member", "size", "new", "stored", "duration", position, ""];
    let mut table = new_table(header, 2..=5, width);
    for backup in &listing.backups {
        table.add_row([
            format!("  {}", backup.id),
            backup.member.to_string(),
            show_bytes(backup.bytes),
            show_bytes(backup.new_bytes),
            show_bytes(backup.stored_bytes),
            show_ms(backup.took_ms),
            backup.position.clone().unwrap_or_else(|| backup.reach.to_string()),
            note(backup, listing.engine.capabilities().log_name),
        ]);
    }
    if let Some(position) =
        table.column_mut(6).filter(|_| !listing.engine.default_topology().has_log())
    {
        position.set_constraint(comfy_table::ColumnConstraint::Hidden);
    }
    table.trim_fmt()
}

/// How long Object Lock protects each backup.
fn protection(listing: &Listing, now_unix_ms: u64, paint: Paint) -> String {
    let Some(lock) = &listing.object_lock else { return String::new() };
    let (mode, days) = (lock.mode.to_lowercase(), lock.retention_ms / 86_400_000);
    let mut text = format!("  Object Lock: {mode} mode, {days} days\n");
    for backup in &listing.backups {
        let state = match backup.protected_until_unix_ms {
            Some(until) if until >= now_unix_ms => {
                format!("is protected until {}", show_time_zoned(until))
            }
            _ => paint.tone("depends on objects that are not protected any longer", Tone::Bad),
        };
        text += &format!("  {} {state}\n", backup.id);
    }
    text
}

/// The most important remark about a backup.
fn note(backup: &ListedBackup, log: &str) -> String {
    match (backup.reach >= backup.stop, backup.alarms.is_empty() || backup.accepted, backup.held) {
        (false, ..) => format!("{log} is missing"),
        (true, false, _) => "ALARM".into(),
        (true, true, true) => "held".into(),
        (true, true, false) => String::new(),
    }
}

/// The table of file snapshots, with IDs shortened as `restic` prints them.
fn files(listing: &Listing, width: u16) -> String {
    let header = ["  snapshot", "file set", "member", "size", "stored", "duration", "created", ""];
    let mut table = new_table(header, 3..=5, width);
    for snapshot in &listing.files {
        let flags = [
            (!snapshot.alarms.is_empty() && !snapshot.accepted).then_some("ALARM"),
            snapshot.held.then_some("held"),
            (!snapshot.notes.is_empty()).then_some("has notes"),
        ];
        table.add_row([
            format!("  {}", snapshot.id.get(..8).unwrap_or(&snapshot.id)),
            snapshot.files.clone().unwrap_or_else(|| "(external)".to_owned()),
            snapshot.member.clone(),
            show_bytes(snapshot.bytes),
            show_bytes(snapshot.stored_bytes),
            show_ms(snapshot.took_ms),
            show_time_zoned(snapshot.at_unix_ms),
            Vec::from_iter(flags.into_iter().flatten()).join(", "),
        ]);
    }
    table.trim_fmt()
}

/// The table of the backups of images.
fn images(listing: &Listing, now_unix_ms: u64, width: u16) -> String {
    let header = ["  backup", "image", "member", "size", "new", "stored", "duration", ""];
    let mut table = new_table(header, 3..=6, width);
    for backup in &listing.images {
        let protection = backup.protected_until_unix_ms.map(|until| match until < now_unix_ms {
            true => "not protected".to_owned(),
            false => format!("protected until {}", show_time_zoned(until)),
        });
        let alarm = (!backup.alarms.is_empty() && !backup.accepted).then_some("ALARM");
        let notes = [alarm, backup.held.then_some("held"), protection.as_deref()];
        table.add_row([
            format!("  {}", backup.id),
            backup.image.clone(),
            backup.member.to_string(),
            show_bytes(backup.bytes),
            show_bytes(backup.new_bytes),
            show_bytes(backup.stored_bytes),
            show_ms(backup.took_ms),
            Vec::from_iter(notes.into_iter().flatten()).join(", "),
        ]);
    }
    table.trim_fmt()
}

/// A time axis on which `█` is restorable, `·` is not, and `▲` marks a backup.
fn timeline(listing: &Listing, now_unix_ms: u64, paint: Paint, width: u16) -> String {
    let Some(from) = listing.windows.iter().map(|window| window.from_unix_ms).min() else {
        return format!("  {}\n", paint.tone("nothing can be restored", Tone::Bad));
    };
    let to = listing.windows.iter().map(|w| w.to_unix_ms).max().unwrap_or(from).max(now_unix_ms);
    let columns = usize::from((width - 4).min(TIMELINE_COLUMNS_MAX));
    let span = (to - from).max(1);
    let begin_of = |column: usize| from + span * column as u64 / columns as u64;
    let covered = |column: usize| {
        let (begin, end) = (begin_of(column), begin_of(column + 1));
        listing.windows.iter().any(|w| w.from_unix_ms <= end && (w.open || w.to_unix_ms >= begin))
    };
    let bar: String = (0..columns).map(|c| if covered(c) { '█' } else { '·' }).collect();
    let mut marks = vec![' '; columns];
    for backup in &listing.backups {
        let at = backup.ended_unix_ms.saturating_sub(from) * columns as u64 / span;
        marks[usize::try_from(at).unwrap_or(columns).min(columns - 1)] = '▲';
    }
    let marks: String = marks.into_iter().collect();
    let (left, right) = (show_time_zoned(from), show_time_zoned(to));
    let between = columns.saturating_sub(left.len() + right.len());
    let mut text = format!("  {}\n  {}\n", paint.tone(&bar, Tone::Good), marks.trim_end());
    text += &paint.dim(&format!("  {left}{}{right}", " ".repeat(between)));
    text.push('\n');
    for window in &listing.windows {
        text += &format!("  can be restored: {}\n", window_text(window));
    }
    text
}

/// The start is rounded up, so that the printed time can be restored.
fn window_text(window: &Window) -> String {
    let from = show_time_zoned(window.from_unix_ms.next_multiple_of(1_000));
    match window.open {
        true => format!("{from} to now"),
        false => format!("{from} to about {}", show_time_zoned(window.to_unix_ms)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::ListedSnapshot;
    use sempre_model::{Lsn, MemberId, Timeline};

    fn backup(at: u64, reach: u64) -> ListedBackup {
        ListedBackup {
            position: None,
            id: format!("backup-{at}"),
            parent: None,
            member: MemberId::new("m2").unwrap(),
            began_unix_ms: at - 1_000,
            ended_unix_ms: at,
            timeline: Timeline(1),
            start: Lsn(1),
            stop: Lsn(2),
            reach: Lsn(reach),
            bytes: 5 << 30,
            new_bytes: 1 << 20,
            stored_bytes: 300_000,
            took_ms: 4_321,
            held: at > 5_000_000,
            rewritten_bytes: 0,
            noise_bytes: 0,
            checked_pages: 0,
            read_bytes: 0,
            unread_bytes: 0,
            notes: Vec::new(),
            compared_because: None,
            alarms: Vec::new(),
            accepted: false,
            protected_until_unix_ms: None,
        }
    }

    #[test]
    fn listing_shows_backups_and_recovery_windows() {
        let window = |from_unix_ms, to_unix_ms, open| Window { from_unix_ms, to_unix_ms, open };
        let listing = Listing {
            engine: Default::default(),
            gaps: Vec::new(),
            images: Vec::new(),
            damaged: Default::default(),
            log_checked_unix_ms: None,
            never_drilled: false,
            files_error: None,
            failed_replays: Default::default(),
            object_lock: None,
            repository: "main".into(),
            place: "/backup".into(),
            backups: vec![
                backup(1_000_000, 3),
                backup(3_000_000, 1),
                ListedBackup { alarms: vec!["odd".into()], ..backup(4_000_000, 4) },
                backup(7_000_000, 9),
            ],
            windows: vec![window(1_000_000, 4_000_000, false), window(7_000_000, 11_000_000, true)],
            stored_bytes: 3 << 30,
            stored_bytes_is_lower_bound: false,
            files: vec![ListedSnapshot {
                id: "0123456789abcdef".into(),
                files: Some("uploads".into()),
                member: "m1".into(),
                at_unix_ms: 2_000_000,
                paths: vec!["/srv/uploads".into()],
                entries: 7,
                bytes: 9 << 20,
                stored_bytes: 5 << 20,
                took_ms: 432,
                held: true,
                alarms: vec!["it shrank".into()],
                accepted: false,
                notes: Vec::new(),
            }],
        };
        let empty = Listing {
            backups: Vec::new(),
            windows: Vec::new(),
            files: Vec::new(),
            ..listing.clone()
        };
        insta::assert_snapshot!(render_backups(&[listing, empty], 11_000_000, false, 80));
    }
}
