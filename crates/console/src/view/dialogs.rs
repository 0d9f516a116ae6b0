//! The login form and the confirmations. A dialog is rendered when it is opened, and does not change
//! while the user reads it.

use super::{View, parts};
use maud::{Html, html};
use sempre_api::status::{MemberRole, MemberStatus};

pub fn login(view: &View) -> Html {
    html! {
        form method="dialog" data-post="/ui/login" {
            h2 #dialog-title { "Log in to " (view.status.cluster) }
            p {
                "Use your token, or the cluster's own: the file "
                code { "rest.token" } " in the directory of each member."
            }
            label.field {
                "REST token"
                input type="password" name="token" required autofocus
                    autocomplete="current-password";
            }
            p.error role="alert" {}
            div.actions {
                button type="button" data-close { "Cancel" }
                button.main { "Log in" }
            }
        }
    }
}

/// Replaces the login form where the token would cross a network unencrypted.
pub fn needs_https(host: Option<&str>) -> Html {
    html! {
        h2 #dialog-title { "Logging in needs HTTPS" }
        p {
            "This connection is not encrypted, so it must not carry the REST token. The same port serves HTTPS. "
            "Unless the member has a certificate of your own, the browser must trust " code {
                "tls/ca.pem"
            }
            " from a member directory."
        }
        div.actions {
            button type="button" data-close { "Cancel" }
            @if let Some(host) = host {
                a.button.main href={ "https://" (host) "/ui" } { "Continue with HTTPS" }
            }
        }
    }
}

/// The confirmation of `action`, or `None` if the action or its subject does not exist.
pub fn confirmation(view: &View, action: &str, subject: &str) -> Option<Html> {
    let status = &view.status;
    let generation = hidden("generation", &status.generation.to_string());
    let (title, verb, content) = match action {
        "switchover" if !view.is_standby_site() => {
            let from = status.primary.as_ref().map(|name| format!(" from {name}"));
            let title = format!("Switch over{}?", from.unwrap_or_default());
            (title, "Switch over", html! { (generation) (switchover(view)) })
        }
        "restart" => {
            let member = status.members.iter().find(|member| member.name.as_str() == subject)?;
            let content =
                html! { (generation) (hidden("member", subject)) (restart(view, member)) };
            (format!("Restart the database of {subject}?"), "Restart", content)
        }
        "pause" => {
            let content = html! {
                p {
                    "Until you resume, sempre replaces no "
                    @if view.is_standby_site() {
                        "standby leader that fails, and no site switchover is possible"
                    } @else {
                        "primary that fails"
                    }
                    ". Scheduled restarts, backups and drills wait."
                }
                @if status.engine.default_topology().elects_primary() {
                    p {
                        "The replica set still elects a primary by itself, but no crashed server is restarted."
                    }
                }
            };
            ("Pause automatic failover?".into(), "Pause", content)
        }
        "resume" => {
            let content = html! {
                p {
                    "Scheduled jobs run again. If the primary has failed, it is replaced immediately."
                }
            };
            ("Resume automatic failover?".into(), "Resume", content)
        }
        "backup" if !view.is_standby_site() => {
            let repository = status.repositories.iter().find(|known| known.name == subject)?;
            let content = html! {
                (hidden("repository", subject))
                p {
                    "The backup is read from a standby if there is one, and written to "
                        code { (repository.place) } "."
                }
                label.choice {
                    input type="checkbox" name="full";
                    span { "Full backup" span.note { "Do not build on the previous backup" } }
                }
            };
            (format!("Back up to {subject} now?"), "Back up", content)
        }
        "find" => {
            ("Search the log for mistakes?".into(), "Search", super::undo::find_form(subject))
        }
        "undo" => {
            ("Restore under a new name?".into(), "Restore", super::undo::restore_form(subject)?)
        }
        "cancel_undo" => (
            "End the running job?".into(),
            "End it",
            html! { p { "Its temporary files are removed." } },
        ),
        _ => return None,
    };
    Some(html! {
        form method="dialog" data-post="/ui/action" {
            h2 #dialog-title { (title) }
            (hidden("action", action))
            (content)
            p.error role="alert" {}
            div.actions {
                // A repeated Enter must not confirm the action.
                button type="button" data-close autofocus { "Cancel" }
                button.main { (verb) }
            }
        }
    })
}

pub(super) fn hidden(name: &str, value: &str) -> Html {
    html! { input type="hidden" name=(name) value=(value); }
}

fn switchover(view: &View) -> Html {
    let can_lead = |member: &&MemberStatus| {
        let known = view.snapshot.record.member(&member.name);
        known.is_some_and(|known| known.can_lead()) && !view.is_primary(member)
    };
    html! {
        p { "Writes stall until the new primary serves. No acknowledged commit is lost." }
        @for sessions in &view.status.blocked_sessions {
            p.caution { (parts::capitalized(&sessions.summary())) "." }
        }
        fieldset {
            legend { "New primary" }
            label.choice {
                input type="radio" name="to" value="" checked;
                span { "The best standby" span.note { "sempre chooses it" } }
            }
            @for member in view.status.members.iter().filter(can_lead) {
                label.choice {
                    input type="radio" name="to" value=(member.name)
                        disabled[view.is_silent(member)];
                    span {
                        (member.name)
                        span.note {
                            (parts::state(view, member))
                            @if let Some(lag) = parts::lag(view, member) { ", lag " (lag) }
                            @if let Some(zone) = &member.zone { ", zone " (zone) }
                        }
                    }
                }
            }
        }
    }
}

fn restart(view: &View, member: &MemberStatus) -> Html {
    html! {
        @if view.is_primary(member) {
            p.caution {
                strong { (member.name) " is the primary." }
                " Writes are interrupted, and open transactions fail. A switchover before the restart is gentler."
            }
        } @else {
            p {
                (member.name) " is not the primary. Queries that run on it fail"
                @if member.role == MemberRole::Standby && member.in_sync_set {
                    ", and commits wait for it unless another standby acknowledges them"
                }
                "."
            }
        }
    }
}
