//! The picture of a pair of sites: two cards, and the replication between them.
//!
//! This member's site is always the first card, so that only the arrow turns in a site switchover.

use super::{View, parts};
use maud::{Html, html};
use sempre_api::{
    render::Tone,
    site::{OtherSiteStatus, SiteRole, SiteStatus},
    units::show_ms,
};
use sempre_model::MemberId;

/// The facts on the card of one site.
struct Card<'a> {
    name: &'a str,
    caption: &'a str,
    is_primary: bool,
    is_silent: bool,
    role: String,
    state: (Tone, String),
    leader: Option<&'a MemberId>,
    members: String,
    position: Option<&'a str>,
}

pub fn render(view: &View) -> Html {
    let site = view.status.site.as_ref();
    let Some((site, other)) = site.and_then(|site| Some((site, site.other.as_ref()?))) else {
        return html! {};
    };
    let is_standby = site.role == SiteRole::Standby;
    html! {
        section #sites .card {
            h2 { "Sites" }
            div.pair {
                (card(&own(view, site)))
                div.distance.inbound[is_standby].cut[!other.reachable] {
                    span.arrow aria-hidden="true" {}
                    strong { "Lag " (site.lag_text()) }
                    span.note {
                        @if site.switchover {
                            "Site switchover in progress"
                        } @else if is_standby {
                            (site.name) " follows " (other.name)
                        } @else {
                            (other.name) " follows " (site.name)
                        }
                    }
                }
                (card(&remote(site, other)))
            }
            p.legend {
                span { code { "sempre site switchover" } " swaps the roles" }
                @if is_standby {
                    span { code { "sempre site failover" } " gives up " (other.name) }
                }
            }
        }
    }
}

fn role(is_primary: bool, epoch: u64) -> String {
    format!("{} site, epoch {epoch}", if is_primary { "Primary" } else { "Standby" })
}

fn own<'a>(view: &View, site: &'a SiteStatus) -> Card<'a> {
    let is_primary = site.role == SiteRole::Primary;
    let state = match (is_primary, site.writable, &site.not_ready) {
        (true, true, _) => (Tone::Good, "Accepting writes"),
        (true, false, _) => (Tone::Bad, "Not accepting writes"),
        (false, _, None) => (Tone::Good, "Following"),
        (false, _, Some(_)) => (Tone::Warn, "Not ready for a site switchover"),
    };
    Card {
        name: &site.name,
        caption: "This site",
        is_primary,
        is_silent: false,
        role: role(is_primary, site.epoch),
        state: (state.0, state.1.into()),
        leader: site.leader.as_ref(),
        members: parts::names(view.status.members.iter().map(|member| &member.name)),
        position: site.position.as_deref(),
    }
}

fn remote<'a>(site: &SiteStatus, other: &'a OtherSiteStatus) -> Card<'a> {
    // The sites take turns, so the other site's role follows from its epoch, even if that differs.
    let has_same_parity = other.epoch.is_none_or(|epoch| epoch % 2 == site.epoch % 2);
    let is_primary = (site.role == SiteRole::Standby) == has_same_parity;
    let state = match (other.reachable, other.last_contact_seconds) {
        (false, Some(seconds)) => {
            (Tone::Bad, format!("Unreachable for {}", show_ms(seconds as u64 * 1_000)))
        }
        (false, None) => (Tone::Bad, "Unreachable".into()),
        (true, _) if other.writable => (Tone::Good, "Reachable, accepting writes".into()),
        (true, _) if is_primary => (Tone::Bad, "Reachable, not accepting writes".into()),
        (true, _) => (Tone::Good, "Reachable".into()),
    };
    Card {
        name: &other.name,
        caption: if other.reachable { "Other site" } else { "Other site, as last known" },
        is_primary,
        is_silent: !other.reachable,
        role: role(is_primary, other.epoch.unwrap_or(site.epoch)),
        state,
        leader: other.leader.as_ref(),
        members: parts::names(other.members.iter()),
        position: other.position.as_deref(),
    }
}

fn card(card: &Card) -> Html {
    let (tone, state) = &card.state;
    html! {
        div.site.primary[card.is_primary].silent[card.is_silent] data-site=(card.name) {
            p.note { (card.caption) }
            h3 { (card.name) }
            p.role { (card.role) }
            p { span class={ "dot " (parts::class(*tone)) } { (state) } }
            dl {
                dt { @if card.is_primary { "Primary" } @else { "Standby leader" } }
                dd { (card.leader.map_or("none", MemberId::as_str)) }
                dt { "Members" }
                dd { (card.members) }
                dt { "Position" }
                dd { (card.position.unwrap_or("unknown")) }
            }
        }
    }
}
