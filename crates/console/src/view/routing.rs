//! The Routing page: the counters, pools and clients of this member's routed ports.

use super::{
    Page, View, other_consoles,
    parts::{ago, fact, problem, table},
};
use maud::{Html, ToHtml, html};
use sempre_api::{
    ClientView, PoolView,
    application::ConnectionStrings,
    render::Tone,
    units::{show_bytes, show_ms},
};

/// The number of pools, and of clients, that the page shows.
const ROWS_MAX: usize = 200;

/// `clients` is `None` without a login.
pub fn render(view: &View, pools: &[PoolView], clients: Option<&[ClientView]>) -> Html {
    let strings = ConnectionStrings::of(&view.snapshot.record);
    let route = &view.snapshot.route;
    let ports = view.snapshot.own_member().map(|member| member.ports).unwrap_or_default();
    let pools: Vec<_> = pools.iter().filter(|pool| pool.user.is_some()).collect();
    let totals = format!("{} refused, {} cut", route.refused_total, route.cut_total);
    let interrupted = route.replays.replayed + route.replays.failed.values().sum::<u64>();
    let traffic = format!("{} received", show_bytes(route.bytes_to_server_total));
    html! {
        div.heading {
            h1 { "Routing through " (view.status.answered_by) }
            p {
                "Clients of other members and of standalone routers are not included. "
                (other_consoles(view, Page::Routing))
            }
        }
        section #connect .card {
            h2 { "Connection strings" }
            (table(["Port", "URL"], [
                ["Read-write".to_html(), html! { code { (strings.read_write) } }],
                ["Read-only".to_html(), html! { code { (strings.read_only) } }],
            ].into_iter()))
            @for sessions in &view.status.blocked_sessions {
                (problem(Tone::Warn, &sessions.summary(), "", &sessions.blocker.what_to_do))
            }
        }
        dl.facts.card {
            (fact("Read-write clients", route.read_write_now, format!("Port {}", ports.read_write)))
            (fact("Read-only clients", route.read_only_now, format!("Port {}", ports.read_only)))
            (fact("Held clients", html! { span.warn[route.held_now > 0] { (route.held_now) } },
                "Waiting for a server"))
            (fact("Connections so far", route.accepted_total, totals))
            (fact("Interrupted transactions", interrupted, route.replays.to_string()))
            (fact("Sent to clients", show_bytes(route.bytes_to_client_total), traffic))
        }
        section #pools .card {
            h2 { "Pools" }
            @if pools.is_empty() { p.empty { "This member has no pools." } } @else {
                (pool_table(&pools))
            }
            @if pools.len() > ROWS_MAX {
                p.empty { "The metrics have all " (pools.len()) " pools." }
            }
        }
        section #clients .card {
            h2 { "Clients" }
            @match clients {
                None => {
                    p.empty { "The names and addresses of clients are shown after a login." }
                    button data-dialog="login" { "Log in to list the clients" }
                }
                Some([]) => { p.empty { "No client is connected to this member's routed ports." } }
                Some(clients) => {
                    (client_table(view, clients))
                    @if clients.len() > ROWS_MAX {
                        p.empty {
                            code { "sempre clients" } " lists all " (clients.len()) " clients."
                        }
                    }
                }
            }
        }
    }
}

fn port(name: &str) -> Html {
    name.replace('_', "-").to_html()
}

fn pool_table(pools: &[&PoolView]) -> Html {
    let row = |pool: &&PoolView| {
        let value = |name: &str| {
            let found = pool
                .values
                .iter()
                .find(|(known, _)| known.strip_prefix("pgbouncer_") == Some(name));
            found.map_or(0.0, |(_, value)| *value)
        };
        let count = |name: &str| (value(name) as u64).to_html();
        let waiting = value("pools_client_waiting_connections") as u64;
        let wait_ms = (value("pools_client_maxwait_seconds") * 1e3) as u64;
        [
            html! { strong { (pool.database.as_deref().unwrap_or_default()) } },
            pool.user.as_deref().unwrap_or_default().to_html(),
            port(pool.port),
            count("pools_client_active_connections"),
            html! {
                @if waiting > 0 { span.warn { (waiting) ", for up to " (show_ms(wait_ms)) } }
                    @else { "0" }
            },
            count("pools_server_active_connections"),
            count("pools_server_idle_connections"),
            count("stats_sql_transactions_pooled_total"),
        ]
    };
    let headings = [
        "Database",
        "User",
        "Port",
        "#Clients",
        "#Waiting",
        "#Active servers",
        "#Idle servers",
        "#Transactions",
    ];
    table(headings, pools.iter().take(ROWS_MAX).map(row))
}

fn client_table(view: &View, clients: &[ClientView]) -> Html {
    let row = |client: &ClientView| {
        [
            client.address.map_or("local socket".into(), |address| address.to_string()).to_html(),
            html! {
                (client.user)
                @if let Some(blocker) = &client.blocker { p.note { "Cannot migrate: " (blocker.why) } }
            },
            client.database.to_html(),
            port(&client.port),
            html! { @if let Some(member) = &client.backend_member { (member) } },
            html! { @if let Some(id) = client.backend_id { (id) } },
            ago(view, client.connected_unix_ms).to_html(),
        ]
    };
    let headings = ["Client", "User", "Database", "Port", "Server", "#Backend", "#Connected"];
    table(headings, clients.iter().take(ROWS_MAX).map(row))
}
