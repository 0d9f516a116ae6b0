//! The Settings page: parameters with their pending restarts, access rules and the policy. It shows
//! no secrets, whatever the role.

use super::{
    View,
    parts::{names, problem, table},
};
use maud::{Html, ToHtml, html};
use sempre_api::{access::secrets, policy_edit::policy_pairs, render::Tone};
use sempre_model::Policy;
use std::collections::BTreeSet;

pub fn render(view: &View) -> Html {
    let state = &view.snapshot.record;
    let servers = || view.status.members.iter().filter_map(|it| Some((&it.name, it.server()?)));
    let pending: BTreeSet<_> = servers().flat_map(|(_, server)| &server.pending_restart).collect();
    let own = servers().flat_map(|(_, server)| &server.member_parameters);
    let all: BTreeSet<_> = state.parameters.keys().chain(pending.clone()).chain(own).collect();
    let parameters = all.iter().map(|&name| {
        let value = state.parameters.get(name).map(|value| secrets::masked_parameter(name, value));
        let waiting = servers().filter(|(_, server)| server.pending_restart.contains(name));
        let overriding = servers().filter(|(_, server)| server.member_parameters.contains(name));
        [
            html! { code { (name) } },
            value.unwrap_or("(default)").to_html(),
            html! { span.warn { (names(waiting.map(|(member, _)| member))) } },
            names(overriding.map(|(member, _)| member)).to_html(),
        ]
    });
    let keys = policy_pairs(&state.policy).into_iter().zip(policy_pairs(&Policy::default()));
    let keys = keys.filter(|(set, default)| set != default).map(|((key, value), (_, default))| {
        [html! { code { (key) } }, value.to_html(), default.to_html()]
    });
    html! {
        div.heading { h1 { "Settings" } p { code { "sempre config edit" } " changes them." } }
        section #parameters .card {
            h2 { "Database parameters" }
            @if !pending.is_empty() {
                (problem(Tone::Warn, "Some parameters take effect only after a restart", "",
                    "run `sempre restart --rolling --pending`"))
            }
            @if all.is_empty() { p.empty { "All parameters have their defaults." } } @else {
                (table(["Parameter", "Value", "Restart pending on", "Overridden on"], parameters))
            }
        }
        @if state.capabilities().hba {
            section #rules .card {
                h2 { "Access rules" }
                @for line in &state.hba { p { code { (secrets::masked_rule(line)) } } }
                @if state.hba.is_empty() { p.empty { "Each member uses its own pg_hba.conf." } }
            }
        }
        section #policy .card {
            h2 { "Changed policy keys" }
            (table(["Key", "Value", "Default"], keys))
        }
    }
}
