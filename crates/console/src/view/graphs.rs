//! The Graphs page: the load of the last day, with the changes of primary.

use super::{View, parts::percent};
use maud::{Html, html};
use sempre_api::{
    render::cause_text,
    units::{show_distance, show_ms, show_time_short},
    usage::{INTERVAL_MS, Sample},
};
use sempre_model::cluster_state::Cause;

/// The size of a graph's own coordinates.
const WIDTH: f64 = 1000.0;
const HEIGHT: f64 = 100.0;
const DAY_MS: u64 = 86_400_000;

pub fn render(view: &View, samples: &[Sample]) -> Html {
    let topology = view.snapshot.record.topology();
    let lag = |value: f64| match topology.measures_lag_in_time() {
        true => show_ms(value as u64),
        false => show_distance(view.status.engine, value as u64),
    };
    let commits = if topology.has_oplog() { "Writes per second" } else { "Commits per second" };
    let graphs = [
        graph(view, samples, commits, 1.0, |it| it.commits_per_s, |value| format!("{value:.1}")),
        graph(view, samples, "Largest replication lag", 1.0, |it| Some(it.lag? as f64), lag),
        graph(
            view,
            samples,
            "Database connections",
            1.0,
            |it| Some(it.connections? as f64),
            |n| n.to_string(),
        ),
        graph(
            view,
            samples,
            "Fullest data disk",
            100.0,
            |it| it.disk_percent,
            |used| format!("{used:.0} %"),
        ),
    ];
    html! {
        div.heading {
            h1 { "The last day" }
            p { "A dashed line is a change of primary. A gap is a time without a measurement." }
        }
        div.graphs { @for graph in graphs { (graph) } }
    }
}

fn graph(
    view: &View,
    samples: &[Sample],
    title: &str,
    smallest_scale: f64,
    value: fn(&Sample) -> Option<f64>,
    show: impl Fn(f64) -> String,
) -> Html {
    let [from, to] = [samples.first(), samples.last()].map(|it| it.map_or(0, |it| it.at_unix_ms));
    let changes = view.snapshot.record.history.iter();
    let changes = changes.filter(|it| it.cause != Cause::Bootstrap && it.at_unix_ms + DAY_MS >= to);
    let from = changes.clone().map(|change| change.at_unix_ms).fold(from, u64::min);
    let to = changes.clone().map(|change| change.at_unix_ms).fold(to, u64::max);
    let peak =
        samples.iter().filter_map(value).reduce(f64::max).map(|peak| peak.max(smallest_scale));
    html! {
        section.card.graph {
            h2 { (title) }
            @if let Some(peak) = peak {
                p.note {
                    "Latest: " strong { (samples.last().and_then(value).map_or("unknown".into(), &show)) }
                    " · Scale: 0 to " (show(peak))
                }
                svg role="img" aria-label=(title) {
                    svg viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } preserveAspectRatio="none" {
                        path d=(curve(samples, value, (from, to), peak)) {}
                    }
                    @for change in changes {
                        @let x = percent(change.at_unix_ms, from, to);
                        line x1=(x) x2=(x) y1="0" y2="100%" {
                            title {
                                (show_time_short(change.at_unix_ms)) ": " (change.primary)
                                " (" (cause_text(&change.cause)) ")"
                            }
                        }
                    }
                }
                div.axis { span { (show_time_short(from)) } span { (show_time_short(to)) } }
            } @else {
                p.empty { "There is no measurement yet." }
            }
        }
    }
}

/// An SVG path that is interrupted where a value or a whole sample is missing.
fn curve(
    samples: &[Sample],
    value: fn(&Sample) -> Option<f64>,
    (from, to): (u64, u64),
    peak: f64,
) -> String {
    let (mut path, mut previous) = (String::new(), None);
    for sample in samples {
        let (at, before) = (sample.at_unix_ms, previous.take());
        let Some(value) = value(sample) else { continue };
        let x = at.saturating_sub(from) as f64 / to.saturating_sub(from).max(1) as f64 * WIDTH;
        let y = HEIGHT - value / peak.max(f64::MIN_POSITIVE) * HEIGHT;
        path += &match before.is_some_and(|before| at < before + 2 * INTERVAL_MS) {
            true => format!("L{x:.1} {y:.0}"),
            false => format!("M{x:.1} {y:.0}h0"),
        };
        previous = Some(at);
    }
    path
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn curve_has_gaps_where_nothing_was_measured() {
        let all = [(0, Some(0.0)), (1, Some(2.0)), (2, None), (3, Some(1.0)), (10, Some(1.0))];
        let samples = all.map(|(n, disk_percent)| Sample {
            at_unix_ms: n * INTERVAL_MS,
            disk_percent,
            ..Sample::default()
        });
        let path = curve(&samples, |it| it.disk_percent, (0, 10 * INTERVAL_MS), 2.0);
        assert_eq!(path, "M0.0 100h0L100.0 0M300.0 50h0M1000.0 50h0");
    }
}
