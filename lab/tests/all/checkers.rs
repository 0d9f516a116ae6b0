//! The checkers find what they are there for, shown with plain PostgreSQL: rows that vanish, two
//! members that take writes after a careless failover, and a careless replay. Needs root.

use sempre_lab::{
    engine::Engine,
    history::{self, Clients},
    load::{self, Load},
    plain::Plain,
    probe::{self, Acceptance, Probe},
    rig::wait_until,
    scope,
};
use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

const DEADLINE: Duration = Duration::from_secs(30);

#[test]
#[ignore = "needs root: makes network namespaces"]
fn a_database_restarted_in_place_loses_nothing() {
    scope::run(async {
        let mut plain = Plain::start(1, false).await?;
        let options = load::Options::new(plain.target("h1"), "rows");
        let load = Load::start(&plain.base.app, options).await?;
        wait_until("writes", DEADLINE, async || load.fewest_acks() > 20).await?;
        let killed = Instant::now();
        plain.base.topology.power_off("h1")?;
        plain.base.topology.restore("h1")?;
        plain.run("h1").await?;
        wait_until("writes go on", DEADLINE, async || load.all_written_since(killed)).await?;
        let report = load.finish().await?;
        assert_eq!((report.lost, report.duplicates), (0, 0), "{report:?}");
        assert!(report.acked > 80 && report.errors > 0 && report.sessions_cut > 0, "{report:?}");
        assert!(!report.idle_session_survived && report.stall_ms > 10, "{report:?}");
        Ok(())
    })
    .unwrap();
}

#[test]
#[ignore = "needs root: makes network namespaces"]
fn a_careless_failover_is_found_out() {
    scope::run(async {
        let plain = Plain::start(2, true).await?;
        let base = &plain.base;
        let members = base.stations.iter().map(|(h, s)| (h.as_str(), s, plain.target(h)));
        let probe = Probe::start(members, Acceptance::Local);
        let load = Load::start(&base.app, load::Options::new(plain.target("h1"), "rows")).await?;
        wait_until("writes", DEADLINE, async || load.fewest_acks() > 20).await?;
        // The standby misses what follows, and is promoted while the primary goes on.
        base.topology.cut("h2")?;
        let cut = Instant::now();
        wait_until("writes go on", DEADLINE, async || load.all_written_since(cut)).await?;
        plain.promote("h2").await?;
        let promoted = Instant::now();
        wait_until("writes go on", DEADLINE, async || load.all_written_since(promoted)).await?;
        plain.wait_for_probe_rows("h2").await?;
        base.topology.restore("h2")?;
        plain.ask("h1", "delete from rows where n = 7").await?;
        let report = load.finish().await?;
        assert_eq!(report.lost, 4, "one of each writer: {report:?}");
        assert_eq!(report.lost_rows[0], (0, 7));
        let spans = probe.finish().await?.spans;
        assert_eq!(probe::violations(&spans).len(), 1, "{spans:?}");
        let (h1, h2) = (plain.count("h1", "rows").await?, plain.count("h2", "rows").await?);
        assert!(h2 < h1, "{h2} rows at h2, {h1} at h1");
        Ok(())
    })
    .unwrap();
}

/// The invariants that the history test finds violated after some crashes and a final statement.
fn violated_invariants(careless: bool, statement: &str) -> BTreeSet<usize> {
    scope::run(async {
        let mut plain = Plain::start(1, false).await?;
        plain.ask("h1", &history::create_users(Engine::Postgresql)).await?;
        let server = [plain.target("h1")];
        let mut clients = Clients::start(&plain.base.app, &server, &server, 1, careless).await?;
        wait_until("commits", DEADLINE, async || clients.all_served_since(0)).await?;
        for _ in 0..6 {
            plain.base.topology.power_off("h1")?;
            plain.base.topology.restore("h1")?;
            plain.run("h1").await?;
            let since_us = history::now_us();
            wait_until("commits go on", DEADLINE, async || clients.all_served_since(since_us))
                .await?;
        }
        let seen = clients.stop().await?;
        plain.ask("h1", statement).await?;
        let found = history::check(&seen, &clients.finish(&plain.base.app).await?);
        Ok(found.iter().map(|violation| violation.invariant).collect::<BTreeSet<_>>())
    })
    .unwrap()
}

mod full {
    use super::*;

    #[test]
    #[ignore = "needs root: makes network namespaces"]
    fn history_without_replay_violates_no_invariant() {
        assert_eq!(violated_invariants(false, "select 1"), BTreeSet::new());
    }

    #[test]
    #[ignore = "needs root: makes network namespaces"]
    fn history_reveals_a_careless_replay_a_repeated_update_and_a_rewound_sequence() {
        let damage = "update accounts set balance = balance + 1 where id = 0; \
                      select setval('orders_id_seq', 1)";
        let found = violated_invariants(true, damage);
        // The careless clients change ids and repeat excluded statements.
        assert!(found.is_superset(&BTreeSet::from([1, 3, 5, 6])), "{found:?}");
    }
}
