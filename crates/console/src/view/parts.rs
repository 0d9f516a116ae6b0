//! Small pieces of HTML and text that several pages use.

use super::View;
use maud::{Html, ToHtml, html};
use sempre_api::{
    ActionError,
    render::Tone,
    status::{MemberRole, MemberStatus},
    units::{show_distance, show_ms, show_time_short},
};
use sempre_model::{MemberId, cluster_state::Event};

/// The CSS class of a severity.
pub fn class(tone: Tone) -> &'static str {
    match tone {
        Tone::Good => "good",
        Tone::Warn => "warn",
        Tone::Bad => "bad",
    }
}

/// The symbol of a severity. The shapes differ, so that colour is not the only cue.
pub fn icon(tone: Tone) -> Html {
    let (outline, sign) = match tone {
        Tone::Good => ("M12 2.5a9.5 9.5 0 1 0 .01 0z", "M7.8 12.4l2.9 2.9 5.5-6"),
        Tone::Warn => ("M12 3l10 17.5H2z", "M12 10v4.2m0 3v.1"),
        Tone::Bad => ("M8 2.5h8L21.5 8v8L16 21.5H8L2.5 16V8z", "M9 9l6 6m0-6l-6 6"),
    };
    html! {
        svg class={ "icon " (class(tone)) } viewBox="0 0 24 24" aria-hidden="true" {
            path.outline d=(outline) {}
            path d=(sign) {}
        }
    }
}

pub fn capitalized(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect()
}

/// A message whose `quoted` parts are shown as code.
pub fn prose(text: &str) -> Html {
    // A log line can have a single backtick, which must not disappear.
    if text.matches('`').count() % 2 == 1 {
        return text.to_html();
    }
    html! {
        @for (index, part) in text.split('`').enumerate() {
            @if index % 2 == 1 { code { (part) } } @else { (part) }
        }
    }
}

/// A list such as `a, b and c`.
pub fn names<'a>(members: impl Iterator<Item = &'a MemberId>) -> String {
    let all: Vec<_> = members.map(MemberId::as_str).collect();
    match all.split_last() {
        Some((last, others)) if !others.is_empty() => format!("{} and {last}", others.join(", ")),
        _ => all.concat(),
    }
}

/// The age of a time, in steps of at least a minute, so that the text seldom changes.
pub fn ago(view: &View, unix_ms: u64) -> String {
    match view.now().saturating_sub(unix_ms) {
        _ if unix_ms == sempre_api::backup::BEFORE_RESTORE => "before the last restore".into(),
        0..60_000 => "just now".into(),
        ms => format!("{} ago", show_ms(ms)),
    }
}

/// The position of `value` between `from` and `to`, as an SVG length.
pub fn percent(value: u64, from: u64, to: u64) -> String {
    let share = value.saturating_sub(from) as f64 / to.saturating_sub(from).max(1) as f64;
    format!("{:.1}%", share.min(1.0) * 100.0)
}

/// A horizontal bar that is filled to `value` of `max`.
pub fn meter(value: u64, max: u64) -> Html {
    html! {
        svg.meter aria-hidden="true" {
            rect.track width="100%" height="100%" {}
            rect width=(percent(value, 0, max)) height="100%" {}
        }
    }
}

/// The labels below a time axis that ends now.
pub fn axis(from_unix_ms: u64) -> Html {
    html! { div.axis { span { (show_time_short(from_unix_ms)) } span { "now" } } }
}

/// A labelled figure with a remark, for a `dl.facts`.
pub fn fact(label: &str, value: impl ToHtml, remark: impl ToHtml) -> Html {
    html! { div { dt { (label) } dd.value { (value) } dd.remark { (remark) } } }
}

/// A table whose rows become blocks on a phone. A heading that starts with `#` has numbers.
pub fn table<const N: usize>(headings: [&str; N], rows: impl Iterator<Item = [Html; N]>) -> Html {
    let columns = headings.map(|text| match text.strip_prefix('#') {
        Some(label) => (label, Some("number")),
        None => (text, None),
    });
    html! {
        div.scroll { table {
            thead {
                tr { @for (label, class) in columns { th scope="col" class=[class] { (label) } } }
            }
            tbody {
                @for row in rows {
                    tr {
                        @for (cell, (label, class)) in row.iter().zip(columns) {
                            td class=[class] data-label=(label) { div { (cell) } }
                        }
                    }
                }
            }
        } }
    }
}

/// A problem with its cause and the advice.
pub fn problem(tone: Tone, what: &str, why: &str, advice: &str) -> Html {
    labelled(tone, what, &[("Why", why), ("Do", advice)])
}

/// A warning of the status. A consequence is indented under its cause.
pub fn warning(it: &sempre_model::Warning) -> Html {
    let is_critical = it.severity == sempre_model::condition::Severity::Critical;
    let tone = if is_critical { Tone::Bad } else { Tone::Warn };
    let id = it.reference().to_string();
    let shown = labelled(tone, &it.what, &[("Why", &it.why), ("Do", &it.what_to_do), ("ID", &id)]);
    html! { @if it.caused_by.is_some() { div.consequence { (shown) } } @else { (shown) } }
}

fn labelled(tone: Tone, what: &str, lines: &[(&str, &str)]) -> Html {
    html! {
        div.problem {
            (icon(tone))
            div {
                strong { (prose(what)) }
                @for (label, text) in lines {
                    @if !text.is_empty() { p { span.label { (label) } span { (prose(text)) } } }
                }
            }
        }
    }
}

pub fn failure(error: &ActionError) -> Html {
    problem(Tone::Bad, &format!("{} ({})", error.what, error.code), &error.why, &error.next)
}

/// The newest `count` events, newest first.
pub fn events(all: &[Event], count: usize) -> Html {
    html! {
        ol.events {
            @for event in all.iter().rev().take(count) {
                li {
                    time { (show_time_short(event.at_unix_ms)) }
                    span.rule { (event.rule) }
                    span.text { (prose(&event.text)) }
                }
            }
        }
    }
}

pub fn role(view: &View, member: &MemberStatus) -> String {
    match member.role {
        MemberRole::Standby if member.in_sync_set && !view.is_silent(member) => {
            "Synchronous standby".into()
        }
        MemberRole::Standby if view.snapshot.record.standby_leader() == Some(&member.name) => {
            "Standby leader".into()
        }
        role => capitalized(&role.to_string()),
    }
}

/// The member's state, with the duration of a silence.
pub fn state(view: &View, member: &MemberStatus) -> String {
    match member.age_ms.filter(|_| view.is_silent(member)) {
        Some(ms @ 0..60_000) => format!("silent for {} s", ms / 1_000),
        Some(ms) => format!("silent for {}", show_ms(ms)),
        None => member.state.to_string(),
    }
}

/// The replay lag. It is unknown unless both the standby and the primary report their positions.
pub fn lag(view: &View, member: &MemberStatus) -> Option<String> {
    if view.is_silent(member) || !view.is_standby_site() && view.is_silent(view.primary()?) {
        return None;
    }
    let database = member.database.as_ref()?;
    let distance = database.replay_lag_bytes.max(database.receive_lag_bytes);
    database.lag_ms.map(show_ms).or(distance.map(|d| show_distance(view.status.engine, d)))
}
