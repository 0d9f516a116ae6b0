//! The HTML of the console. Every function here is pure.
//!
//! This file has the frame that all pages share. The script matches elements by position, so an
//! optional part sits in a container that is always present.

pub mod audit;
pub mod backups;
pub mod copies;
pub mod dialogs;
pub mod files;
pub mod graphs;
pub mod history;
mod images;
pub mod overview;
mod parts;
mod picture;
pub mod plans;
pub mod routing;
pub mod settings;
mod sites;
mod sources;
pub mod undo;

use maud::{DOCTYPE, Html, ToHtml, html};
use parts::{icon, names};
use sempre_api::{
    Snapshot, Status,
    access::{Caller, secrets},
    render::Tone,
    status::MemberStatus,
    units::show_time_short,
};
use sempre_model::access::Role;

/// The state from which a page is rendered.
pub struct View {
    pub snapshot: Snapshot,
    pub status: Status,
    /// The holder of the session's token.
    pub caller: Option<Caller>,
    /// False if the page must show nothing but the login.
    pub may_read: bool,
    /// The connection is encrypted or local.
    pub is_private: bool,
}

impl View {
    pub fn now(&self) -> u64 {
        self.status.at_unix_ms
    }

    pub fn has(&self, role: Role) -> bool {
        self.caller.as_ref().is_some_and(|caller| caller.role >= role)
    }

    /// Whether the buttons of actions are shown. Without a session, they lead to the login.
    fn offers_actions(&self) -> bool {
        self.caller.is_none() || self.has(Role::Operator)
    }

    /// The content of a page that needs `role` and a private connection, if one is missing.
    pub fn refusal(&self, page: Page, role: Role) -> Option<Html> {
        (!self.has(role) || !self.is_private).then(|| {
            html! {
                div.heading { h1 { (page.title()) } }
                section #refusal .card.blank {
                    h2 { "This page needs the role " (role) @if !self.is_private { ", and HTTPS" } }
                    p { button data-dialog="login" { "Log in with a token" } }
                }
            }
        })
    }

    /// Masks the secrets that messages of the database quote.
    pub fn without_secrets(&self, content: Html) -> Html {
        let all = secrets::quotable(&self.snapshot.record);
        let escaped: Vec<_> = all.iter().map(|secret| secret.to_html().into_string()).collect();
        Html::from_already_escaped(secrets::masked_text(&content.into_string(), &escaped))
    }

    fn is_silent(&self, member: &MemberStatus) -> bool {
        self.snapshot.is_silent(&member.name)
    }

    fn silent(&self) -> impl Iterator<Item = &MemberStatus> {
        self.status.members.iter().filter(|member| self.is_silent(member))
    }

    /// Whether this member has no quorum and misses other members, so that its state may be old.
    fn is_cut_off(&self) -> bool {
        !self.status.raft.quorum && self.silent().next().is_some()
    }

    fn is_standby_site(&self) -> bool {
        self.snapshot.record.is_standby_site()
    }

    fn is_primary(&self, member: &MemberStatus) -> bool {
        self.status.primary.as_ref() == Some(&member.name)
    }

    fn primary(&self) -> Option<&MemberStatus> {
        self.status.members.iter().find(|member| self.is_primary(member))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Page {
    Overview,
    History,
    Backups,
    Routing,
    Plans,
    Graphs,
    Undo,
    Settings,
    Audit,
    /// A directory of a snapshot. It has no tab, and does not change.
    Files,
}

impl Page {
    const ALL: [Page; 9] = [
        Page::Overview,
        Page::Graphs,
        Page::History,
        Page::Backups,
        Page::Undo,
        Page::Routing,
        Page::Settings,
        Page::Plans,
        Page::Audit,
    ];

    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|page| page.name() == name)
    }

    /// Whether the page has a tab.
    pub fn is_offered(self, view: &View) -> bool {
        view.status.engine.has_database()
            || matches!(self, Page::Overview | Page::Backups | Page::Plans | Page::Audit)
    }

    /// The name in URLs.
    pub fn name(self) -> &'static str {
        match self {
            Page::Overview => "overview",
            Page::History => "history",
            Page::Backups => "backups",
            Page::Routing => "routing",
            Page::Plans => "plans",
            Page::Graphs => "graphs",
            Page::Undo => "undo",
            Page::Settings => "settings",
            Page::Audit => "audit",
            Page::Files => "files",
        }
    }

    fn title(self) -> String {
        parts::capitalized(self.name())
    }

    fn path(self) -> String {
        if self == Page::Overview { "/ui".into() } else { format!("/ui/{}", self.name()) }
    }
}

/// The whole document around a [`frame`].
pub fn document(view: &View, page: Page, frame: Html) -> Html {
    let time = show_time_short(view.now());
    html! {
        (DOCTYPE)
        html lang="en" data-page=(page.name()) data-time=(time) {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { (page.title()) " · " (view.status.cluster) " · sempre" }
                link rel="icon" href="/ui/assets/icon.svg";
                link rel="stylesheet" href="/ui/assets/console.css";
                script type="module" src="/ui/assets/console.js" {}
            }
            body {
                a.skip href="#main" { "Skip to the content" }
                div #app { (frame) }
                noscript {
                    p {
                        "Without JavaScript, this page stays as of " (time)
                            " UTC and has no actions."
                    }
                }
                dialog #dialog aria-labelledby="dialog-title" {}
                div #toast role="status" {}
            }
        }
    }
}

/// Replaces the [`frame`] for a visitor who may read nothing.
pub fn locked() -> Html {
    html! {
        main #main tabindex="-1" {
            section #locked .card.blank {
                h1 { "This console needs a login" }
                p { button.main data-dialog="login" { "Log in" } }
                span #updated hidden {}
            }
        }
    }
}

/// The navigation, the banners and the content. Each event replaces this part.
pub fn frame(view: &View, page: Page, content: Html) -> Html {
    let me = &view.status.answered_by;
    html! {
        header.top { div.bar {
            a.brand href="/ui" {
                img src="/ui/assets/icon.svg" alt="" width="24" height="24";
                span.product { "sempre" }
                strong { (view.status.cluster) }
            }
            nav aria-label="Pages" {
                @for tab in Page::ALL.into_iter().filter(|it| it.is_offered(view)) {
                    a href=(tab.path()) aria-current=[(tab == page).then_some("page")] {
                        (tab.title())
                        @if tab == Page::Overview && !view.status.oddities.is_empty() {
                            span.count title="Warnings" { (view.status.oddities.len()) }
                        }
                    }
                }
            }
            div.session {
                span.link {
                    span.when-live { "Live from " (me) }
                    span.when-waiting { "Not live" }
                }
                @if let Some(caller) = &view.caller {
                    span #caller .note { (caller.name) span.tag { (caller.role) } }
                    button data-post="/ui/logout" { "Log out" }
                } @else {
                    button data-dialog="login" { "Log in" }
                }
            }
        } }
        div.banners role="alert" {
            div #lost .banner.bad {
                (icon(Tone::Bad))
                div {
                    strong { "This page has lost its connection to " (me) }
                    p {
                        "It shows the state of " span #updated {}
                            " UTC and keeps trying to reconnect. "
                        (other_consoles(view, page))
                    }
                }
            }
            @if view.is_cut_off() {
                div #cut-off .banner.bad {
                    (icon(Tone::Bad))
                    div {
                        strong {
                            (me) " has lost contact with " (names(view.silent().map(|m| &m.name)))
                        }
                        p {
                            "It has no quorum, so this page may be out of date. "
                            (other_consoles(view, page))
                        }
                    }
                }
            }
        }
        main #main tabindex="-1" { (content) }
        footer { "sempre " (view.status.agent.version) " on " (me) " · All times are UTC" }
    }
}

/// Links to the same page on the other members. They keep the current scheme.
fn other_consoles(view: &View, page: Page) -> Html {
    let others = view.status.members.iter().filter(|m| m.name != view.status.answered_by);
    html! {
        @for (index, member) in others.enumerate() {
            @if index == 0 { "Other consoles: " } @else { ", " }
            a href={ (member.rest.trim_start_matches("http:")) (page.path()) } { (member.name) }
        }
    }
}
