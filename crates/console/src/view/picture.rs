//! The SVG picture of the members, their zones, their replication and their networks.
//!
//! The members stand in one line, ordered by zone and name, so that none moves in a failover.
//! Replication is drawn on one side of the line, and the networks on the other. A position is given
//! along the line and across it, so that one layout serves a row and a column.

use super::{
    View,
    parts::{self, class},
};
use maud::{Html, html};
use sempre_api::{
    render::member_tone,
    status::{MemberState, MemberStatus, PathState},
};

/// The number of members that leave room for the warnings next to the picture.
pub const NARROW_MAX: usize = 4;
/// The number of members up to which a row is legible.
const ROW_MAX: usize = 7;
const CARD_WIDTH: i32 = 204;
const CARD_HEIGHT: i32 = 100;
/// The space between a card and the border of its zone.
const PADDING: i32 = 12;
/// The space for the name of a zone or a network.
const LABEL: i32 = 24;
/// The distance between two lines of replication, or two connections to networks.
const LANE: i32 = 16;
/// The distance between two networks.
const RAIL: i32 = 36;

pub fn render(view: &View) -> Html {
    let has_row = view.status.members.len() <= ROW_MAX;
    html! {
        div.picture.has-row[has_row] {
            @if has_row { (Layout::new(view, true).draw()) }
            (Layout::new(view, false).draw())
        }
        p.legend {
            span.key { "synchronous" }
            span.key.async { "asynchronous" }
            span { "Networks as " (view.status.answered_by) " sees them" }
        }
    }
}

pub fn path_class(state: PathState) -> &'static str {
    match state {
        PathState::Up => "good",
        PathState::Own => "own",
        PathState::Lost | PathState::Unheard => "bad",
    }
}

/// A member, and the start of its card along the line.
type Placed<'a> = (&'a MemberStatus, i32);

struct Layout<'a> {
    view: &'a View,
    is_row: bool,
    members: Vec<Placed<'a>>,
    /// The size of a card along the line.
    card_length: i32,
    /// The two edges of the cards across the line.
    near: i32,
    far: i32,
    length: i32,
}

impl<'a> Layout<'a> {
    fn new(view: &'a View, is_row: bool) -> Self {
        let mut sorted: Vec<_> = view.status.members.iter().collect();
        sorted.sort_by_key(|member| (member.zone.is_none(), &member.zone));
        let (card_length, card_depth) =
            if is_row { (CARD_WIDTH, CARD_HEIGHT) } else { (CARD_HEIGHT, CARD_WIDTH) };
        let mut members = Vec::new();
        let mut length = 0;
        for zone in sorted.chunk_by(|a, b| a.zone == b.zone) {
            length += PADDING + if is_row { 0 } else { LABEL };
            for member in zone {
                members.push((*member, length));
                length += card_length + 2 * PADDING;
            }
        }
        let length = length - PADDING;
        let mut layout = Self { view, is_row, members, card_length, near: 0, far: 0, length };
        let lanes = layout.upstreams().count().max(1) as i32;
        let has_labels = is_row && sorted.iter().any(|member| member.zone.is_some());
        layout.near = if has_labels { LABEL } else { 0 } + PADDING + (lanes + 1) * LANE;
        layout.far = layout.near + card_depth;
        layout
    }

    fn xy(&self, along: i32, across: i32) -> (i32, i32) {
        if self.is_row { (along, across) } else { (across, along) }
    }

    fn point(&self, along: i32, across: i32) -> String {
        let (x, y) = self.xy(along, across);
        format!("{x} {y}")
    }

    /// The members that currently report replication from `upstream`.
    fn standbys(&self, upstream: &MemberStatus) -> impl Iterator<Item = &Placed<'a>> {
        self.members.iter().filter(move |(member, _)| {
            let from = member.database.as_ref().and_then(|d| d.streaming_from.as_ref());
            from == Some(&upstream.name) && !self.view.is_silent(member)
        })
    }

    fn upstreams(&self) -> impl Iterator<Item = &Placed<'a>> {
        self.members.iter().filter(|(member, _)| self.standbys(member).next().is_some())
    }

    /// The position of a network across the line.
    fn rail(&self, network: usize) -> i32 {
        self.far + PADDING + RAIL * (network as i32 + 1)
    }

    fn draw(&self) -> Html {
        let networks = self.members.iter().map(|(m, _)| m.paths.len()).max().unwrap_or(1).max(1);
        let margin = if self.is_row { PADDING } else { RAIL / 2 };
        let (width, height) = self.xy(self.length.max(0), self.rail(networks - 1) + margin);
        html! {
            svg class=(if self.is_row { "row" } else { "column" }) role="img"
                aria-label="The topology. The table of members has the same facts."
                viewBox={ "-1 -1 " (width + 2) " " (height + 2) } width=(width + 2)
                    height=(height + 2) {
                g {
                    @for zone in self.members.chunk_by(|a, b| a.0.zone == b.0.zone) {
                        (self.zone(zone))
                    }
                }
                g { @for network in 0..networks { (self.network(network, networks)) } }
                g {
                    @for (lane, from) in self.upstreams().enumerate() {
                        (self.replication(lane, from))
                    }
                }
                g { @for placed in &self.members { (self.card(placed)) } }
            }
        }
    }

    fn zone(&self, members: &[Placed]) -> Html {
        let ((member, first), (_, last)) = (members[0], members[members.len() - 1]);
        let start = first - PADDING - if self.is_row { 0 } else { LABEL };
        let (x, y) = self.xy(start, 0);
        let (width, height) =
            self.xy(last + self.card_length + PADDING - start, self.far + PADDING);
        html! {
            @if let Some(zone) = &member.zone {
                rect.zone x=(x) y=(y) width=(width) height=(height) rx="14" {}
                text.caption x=(self.xy(first, self.near).0 + 2) y=(y + 22) {
                    "Zone " (shortened(zone, 22))
                }
            }
        }
    }

    fn network(&self, network: usize, networks: usize) -> Html {
        let rail = self.rail(network);
        // The farther a network is, the earlier its connection leaves the card. No line then
        // crosses the label that follows a connection.
        let offset = (self.card_length + LANE * (networks as i32 - 1)) / 2 - LANE * network as i32;
        let paths =
            self.members.iter().filter_map(|(m, at)| Some((m.paths.get(network)?, at + offset)));
        let start = if self.is_row { 0 } else { LABEL };
        html! {
            path.rail d={ "M" (self.point(start, rail)) "L" (self.point(self.length, rail)) } {}
            @if self.is_row {
                text.caption x="0" y=(rail - 8) { "Network " (network + 1) }
            } @else {
                text.caption x=(rail) y="14" text-anchor="middle" { "Net " (network + 1) }
            }
            @for (path, along) in paths {
                @let (x, y) = self.xy(along, rail);
                g class={ "path " (path_class(path.state)) } {
                    title { (path.host) }
                    path d={ "M" (self.point(along, self.far)) "L" (x) " " (y) } {}
                    circle cx=(x) cy=(y) r="4.5" {}
                    @if self.is_row {
                        text x=(x + 9) y=(y - 8) {
                            @match (path.state, path.rtt_us) {
                                (PathState::Up, Some(us)) => {
                                    (format!("{:.1} ms", us as f64 / 1e3))
                                }
                                (PathState::Up, None) => { "up" }
                                (PathState::Own, _) => { "this member" }
                                (PathState::Lost, _) => { "lost" }
                                (PathState::Unheard, _) => { "never heard" }
                            }
                        }
                    }
                }
            }
        }
    }

    /// The arrows from one member to its standbys.
    fn replication(&self, lane: usize, (upstream, at): &Placed) -> Html {
        let (near, lane) = (self.near, self.near - LANE * (lane as i32 + 2));
        // A cascading standby has an arrow in the middle of its card already.
        let from =
            at + self.card_length / 2 + if self.view.is_primary(upstream) { 0 } else { LABEL };
        let p = |along, across| self.point(along, across);
        html! {
            @for (standby, at) in self.standbys(upstream) {
                @let to = at + self.card_length / 2;
                @let bend = (to - from).signum() * 8;
                g.stream.async[!standby.in_sync_set] {
                    path.line d={
                        "M" (p(from, near)) "L" (p(from, lane + 8))
                        "Q" (p(from, lane)) " " (p(from + bend, lane)) "L" (p(to - bend, lane))
                        "Q" (p(to, lane)) " " (p(to, lane + 8)) "L" (p(to, near - 8))
                    } {}
                    path.head d={ "M" (p(to - 5, near - 10)) "L" (p(to + 5, near - 10)) "L"
                        (p(to, near - 1)) "z" } {}
                }
            }
        }
    }

    fn card(&self, (member, at): &Placed) -> Html {
        let view = self.view;
        let lag = parts::lag(view, member).map(|lag| lag.replace("transaction", "txn"));
        html! {
            g.member.primary[view.is_primary(member)].silent[view.is_silent(member)]
                data-member=(member.name)
                    transform={ "translate(" (self.point(*at, self.near)) ")" } {
                title { (member.name) }
                rect width=(CARD_WIDTH) height=(CARD_HEIGHT) rx="10" {}
                path.symbol d=(match member.address {
                    Some(_) => "M15 23a10 4 0 0 0 20 0a10 4 0 0 0-20 0v18a10 4 0 0 0 20 0v-18m-20 9a10 4 0 0 0 20 0",
                    None => "M13 32q12-16 24 0q-12 16-24 0zm9 0a3 3 0 1 0 6 0a3 3 0 1 0-6 0",
                }) {}
                text.name x="46" y="29" { (shortened(member.name.as_str(), 16)) }
                text.role x="46" y="48" { (parts::role(view, member)) }
                path.divider d={ "M1 63H" (CARD_WIDTH - 1) } {}
                g class=(class(member_tone(member))) {
                    circle cx="19" cy="81" r="4" {}
                    text.state x="30" y="85.5" { (parts::state(view, member)) }
                }
                @if let Some(lag) = lag.filter(|_| member.state == MemberState::Streaming) {
                    text.lag x=(CARD_WIDTH - 14) y="85.5" text-anchor="end" { "lag " (lag) }
                }
            }
        }
    }
}

/// SVG text does not wrap. The middle is left out, because names often differ only at the end.
fn shortened(text: &str, max: usize) -> String {
    let letters: Vec<char> = text.chars().collect();
    if letters.len() <= max {
        return text.into();
    }
    let (head, tail) = (&letters[..(max - 1) / 2], &letters[letters.len() - max / 2..]);
    head.iter().chain(&['…']).chain(tail).collect()
}
