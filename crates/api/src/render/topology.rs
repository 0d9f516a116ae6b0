//! The member table, ordered as a replication tree with the primary at its root.

use super::paint::{Tone, clean};
use crate::{
    status::{MemberRole, MemberState, MemberStatus, PathState, Status},
    units::show_bytes,
};
use comfy_table::{
    Attribute, Cell, CellAlignment, Color, ColumnConstraint, ContentArrangement, ContentLineStyle,
    LineStyle, Table, TableStyle,
};
use sempre_model::{Engine, MemberId, engine::Positions};
use std::collections::BTreeSet;

/// Round corners, solid lines between columns, none between rows.
const STYLE: TableStyle = TableStyle::new()
    .top_border(LineStyle::new('╭', '─', '┬', '╮'))
    .header_lines(ContentLineStyle::new('│', '│', '│'))
    .header_separator(LineStyle::new('├', '─', '┼', '┤'))
    .content_lines(ContentLineStyle::new('│', '│', '│'))
    .bottom_border(LineStyle::new('╰', '─', '┴', '╯'));

/// The minimum width at which positions and network addresses are shown.
const WIDE: u16 = 110;
/// The minimum width at which round-trip times are shown.
const MIDDLE: u16 = 80;

/// The lines of the table.
pub(super) fn table(status: &Status, colours: bool, width: u16) -> Vec<String> {
    let mut header = vec!["member", "role", "state"];
    header.push(if status.engine.default_topology().elects_primary() { "term" } else { "TL" });
    if width >= WIDE {
        header.push("position");
    }
    let lag = match status.engine.capabilities().positions {
        Positions::Bytes | Positions::Timestamps => "lag",
        Positions::Transactions => "lag (txns)",
    };
    header.extend([lag, "paths", "details"]);
    let mut table = new_table(&header, colours, width);
    for (prefix, member) in tree(status) {
        table.add_row(row(status, &prefix, member, width));
    }
    for index in if width >= WIDE { 3..6 } else { 3..5 } {
        if let Some(column) = table.column_mut(index) {
            column.set_cell_alignment(CellAlignment::Right);
            if !status.engine.default_topology().has_log() {
                // SQL nodes have no log positions.
                column.set_constraint(ColumnConstraint::Hidden);
            }
        }
    }
    // Member names are never wrapped.
    if let Some(column) = table.column_mut(0) {
        column.set_constraint(ColumnConstraint::ContentWidth);
    }
    table.lines().collect()
}

/// Creates a table in the common style.
pub(super) fn new_table(titles: &[&str], colours: bool, width: u16) -> Table {
    let width = width.max(super::WIDTH_MIN);
    let mut table = Table::new();
    table.load_style(STYLE).set_width(width).set_content_arrangement(ContentArrangement::Dynamic);
    if colours {
        table.enforce_styling();
    } else {
        table.force_no_tty();
    }
    table.set_header(titles.iter().map(|title| Cell::new(title).add_attribute(Attribute::Dim)));
    table
}

/// The members in tree order, each with its branch prefix. Members that do not replicate from the
/// primary follow the tree, and witnesses come last.
fn tree(status: &Status) -> Vec<(String, &MemberStatus)> {
    let mut drawn = BTreeSet::new();
    let mut rows = Vec::new();
    let root = status.primary.as_ref().or_else(|| status.site.as_ref()?.leader.as_ref());
    if let Some(primary) = status.members.iter().find(|member| Some(&member.name) == root) {
        draw(status, primary, String::new(), String::new(), &mut drawn, &mut rows);
    }
    for witness in [false, true] {
        for member in &status.members {
            if (member.role == MemberRole::Witness) == witness && !drawn.contains(&member.name) {
                drawn.insert(member.name.clone());
                rows.push((String::new(), member));
            }
        }
    }
    rows
}

fn draw<'a>(
    status: &'a Status,
    member: &'a MemberStatus,
    prefix: String,
    below: String,
    drawn: &mut BTreeSet<MemberId>,
    rows: &mut Vec<(String, &'a MemberStatus)>,
) {
    // Stale observations can form a cycle, so each member is drawn only once.
    if !drawn.insert(member.name.clone()) {
        return;
    }
    rows.push((prefix, member));
    let children: Vec<_> = status
        .members
        .iter()
        .filter(|child| {
            let from = child.database.as_ref().and_then(|d| d.streaming_from.as_ref());
            from == Some(&member.name) && !drawn.contains(&child.name)
        })
        .collect();
    for (index, child) in children.iter().enumerate() {
        let (branch, bar) =
            if index + 1 == children.len() { ("└ ", "  ") } else { ("├ ", "│ ") };
        draw(status, child, format!("{below}{branch}"), format!("{below}{bar}"), drawn, rows);
    }
}

fn colour(tone: Tone) -> Color {
    match tone {
        Tone::Good => Color::Green,
        Tone::Warn => Color::Yellow,
        Tone::Bad => Color::Red,
    }
}

fn row(status: &Status, prefix: &str, member: &MemberStatus, width: u16) -> Vec<Cell> {
    let is_primary = status.primary.as_ref() == Some(&member.name);
    let mut name = Cell::new(format!("{prefix}{}", member.name));
    if is_primary {
        name = name.add_attribute(Attribute::Bold);
    }
    let role = match (member.role, member.in_sync_set) {
        (MemberRole::Standby, true) => "standby, sync".to_owned(),
        (role, _) => role.to_string(),
    };
    let database = member.database.as_ref();
    let mut cells = vec![
        name,
        Cell::new(role),
        Cell::new(member.state).fg(colour(tone(member))),
        Cell::new(database.map(|d| d.timeline.to_string()).unwrap_or_default()),
    ];
    if width >= WIDE {
        let position = database.and_then(|d| d.lsn.parse().ok());
        let position = position.map(|lsn| status.engine.position_text(lsn));
        cells.push(Cell::new(position.unwrap_or_default()));
    }
    cells.push(lag(status.engine, member));
    cells.push(paths(member, width));
    cells.push(Cell::new(details(member, width)));
    cells
}

/// The severity of a member's state.
pub fn tone(member: &MemberStatus) -> Tone {
    match member.state {
        MemberState::Running
        | MemberState::Streaming
        | MemberState::Delayed
        | MemberState::Voting => Tone::Good,
        MemberState::Starting
        | MemberState::Stopping
        | MemberState::Fenced
        | MemberState::NotStreaming
        | MemberState::ClosedToClients
        | MemberState::NoData => Tone::Warn,
        MemberState::Cloning
        | MemberState::Recovering
        | MemberState::RollingBack
        | MemberState::NotInTheSet => Tone::Warn,
        _ => Tone::Bad,
    }
}

/// The receive lag, followed by the replay lag if that is larger.
fn lag(engine: Engine, member: &MemberStatus) -> Cell {
    if let Some(ms) = member.database.as_ref().and_then(|database| database.lag_ms) {
        return Cell::new(format!("{:.1} s", ms as f64 / 1_000.0));
    }
    let show = |lag| engine.transactions(lag).map_or_else(|| show_bytes(lag), |n| n.to_string());
    let lags = member.database.as_ref().map(|d| (d.receive_lag_bytes, d.replay_lag_bytes));
    Cell::new(match lags {
        Some((Some(receive), Some(replay))) if replay > receive => {
            format!("{} / {}", show(receive), show(replay))
        }
        Some((Some(receive), _)) => show(receive),
        _ => String::new(),
    })
}

fn paths(member: &MemberStatus, width: u16) -> Cell {
    let mut worst = Tone::Good;
    let shown: Vec<String> = member
        .paths
        .iter()
        .map(|path| {
            let mark = match path.state {
                PathState::Up => "●",
                PathState::Own => "⌂",
                PathState::Lost => {
                    worst = Tone::Bad;
                    "✗"
                }
                PathState::Unheard => {
                    worst = Tone::Bad;
                    "·"
                }
            };
            let trip = path
                .rtt_us
                .filter(|_| path.state == PathState::Up && width >= MIDDLE)
                .map(|us| format!(" {:.1}ms", us as f64 / 1_000.0))
                .unwrap_or_default();
            if width >= WIDE {
                format!("{mark} {}{trip}", clean(&path.host))
            } else {
                format!("{mark}{trip}")
            }
        })
        .collect();
    let cell = Cell::new(shown.join(if width >= WIDE { "\n" } else { " " }));
    if worst == Tone::Bad { cell.fg(colour(worst)) } else { cell }
}

/// The current job, zone, tags and pending operations.
pub fn details(member: &MemberStatus, width: u16) -> String {
    let tags = &member.tags;
    let mut details = Vec::new();
    if let Some(busy) = &member.busy {
        details.push(clean(busy));
    }
    if let Some(zone) = &member.zone {
        details.push(format!("zone {}", clean(zone)));
    }
    for (set, label) in [
        (tags.never_primary, "never_primary"),
        (tags.no_sync, "no_sync"),
        (tags.no_route, "no_route"),
        (tags.clone_from, "clone_from"),
        (
            member.database.as_ref().is_some_and(|d| !d.pending_restart.is_empty()),
            "pending restart",
        ),
        (
            member.database.as_ref().is_some_and(|d| !d.member_parameters.is_empty()),
            "own parameters",
        ),
        (member.reinit_requested, "pending reinit"),
    ] {
        if set {
            details.push(label.to_owned());
        }
    }
    let conflicts =
        member.database.as_ref().and_then(|d| d.group.as_ref()).map_or(0, |g| g.conflicts);
    if conflicts > 0 {
        details.push(format!("{conflicts} conflicts"));
    }
    if tags.is_delayed() {
        details.push(format!("delay {}", crate::units::show_ms(tags.replay_delay_ms)));
    }
    if tags.priority != 0 {
        details.push(format!("priority {}", tags.priority));
    }
    if let Some(from) = &tags.replicate_from {
        details.push(format!("from {from}"));
    }
    if let Some(address) = member.address.as_ref().filter(|_| width >= WIDE)
        && let Some((_, port)) = address.rsplit_once(':')
    {
        details.insert(0, format!("port {port}"));
    }
    details.join(", ")
}
