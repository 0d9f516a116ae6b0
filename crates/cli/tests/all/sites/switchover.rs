//! Site switchovers, and changes of primary within each site.

use crate::{
    common::{
        cluster::{Cluster, data, dsn, query},
        site::SiteRouter,
        until,
        writer::{Writer, connect},
    },
    sites::{two_sites, until_equal},
};
use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicI64, Ordering},
};

/// One session that inserts rows until it is stopped. Any error fails the test.
struct Session {
    stop: Arc<AtomicBool>,
    next: Arc<AtomicI64>,
    first: i64,
    thread: std::thread::JoinHandle<()>,
}

impl Session {
    fn start(dsn: String, first: i64) -> Self {
        let (stop, next) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicI64::new(first)));
        let (stopped, row) = (stop.clone(), next.clone());
        let write = async move {
            let client = connect(&dsn).await;
            client.batch_execute("set work_mem = '7MB'").await.unwrap();
            let insert = client.prepare("insert into w values ($1)").await.unwrap();
            while !stopped.load(Ordering::Relaxed) {
                client.execute(&insert, &[&row.load(Ordering::Relaxed)]).await.unwrap();
                row.fetch_add(1, Ordering::Relaxed);
                tokio::time::sleep(std::time::Duration::from_millis(10)).await;
            }
            let kept: String = client.query_one("show work_mem", &[]).await.unwrap().get(0);
            assert_eq!(kept, "7MB");
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        Self { stop, next, first, thread: std::thread::spawn(move || runtime.block_on(write)) }
    }

    fn goes_on(&self) {
        let before = self.next.load(Ordering::Relaxed);
        until("the session writes", || {
            assert!(!self.thread.is_finished(), "the session has failed");
            (self.next.load(Ordering::Relaxed) > before + 2).then_some(())
        });
    }

    fn stop(self) -> Vec<i64> {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().unwrap();
        (self.first..self.next.load(Ordering::Relaxed)).collect()
    }
}

#[test]
fn standby_site_survives_failovers_at_both_sites() {
    let (mut east, mut west) = two_sites();
    let writer = Writer::start(&east.member("a3").read_write(), 0);
    east.kill_members(&["a1"]);
    east.primary_is("a2");
    writer.goes_on();
    west.until_field("/site/other/leader", "a2");
    let leader = west.until_following()["site"]["leader"].as_str().unwrap().to_owned();
    let other = if leader == "b1" { "b2" } else { "b1" };
    let upstream_of = |status: &serde_json::Value, name: &str| {
        let members = status["members"].as_array().unwrap();
        members.iter().find(|m| m["name"] == name).unwrap()["database"]["streaming_from"].clone()
    };
    west.until_status("the members cascade", |status| {
        upstream_of(status, &leader) == "a2" && upstream_of(status, other) == *leader
    });

    west.kill_members(&[&leader]);
    west.until_status("the other member leads", |status| {
        status["site"]["leader"] == other && upstream_of(status, other) == "a2"
    });
    east.run("a1");
    west.run(&leader);
    east.until_healthy();
    west.until_following();
    east.has_rows(&writer.stop());
    until_equal(&east, &west);
}

#[test]
fn sessions_at_standbys_survive_a_site_switchover_and_back() {
    let (east, west) = two_sites();
    switch_over_and_back(&east, &west, ["a2", "b2"]);
}

/// The sessions use a standalone router, and the routers of these members of `east` and `west`.
fn switch_over_and_back(east: &Cluster, west: &Cluster, through: [&str; 2]) {
    let router = SiteRouter::start(&[east, west], &[]);
    let routed = dsn("127.0.0.1", router.port);
    until("the router serves", || query(&routed, "select 1").ok());
    let ports =
        [routed, east.member(through[0]).read_write(), west.member(through[1]).read_write()];
    let sessions: Vec<_> =
        ports.into_iter().zip(1..).map(|(dsn, n)| Session::start(dsn, n * 1_000_000)).collect();
    let all_go_on = || sessions.iter().for_each(Session::goes_on);
    all_go_on();

    let done = east.site(&["switchover", "--yes"]);
    assert_eq!((&done["site"], &done["epoch"]), (&"west".into(), &2.into()));
    all_go_on();
    west.until_healthy();
    east.until_following();
    assert_eq!(west.last_change()["cause"], "switchover");
    // A repeated command with a target does not switch back.
    assert_eq!(east.site(&["switchover", "--to", "west", "--yes"])["epoch"], 2);

    // The standby site can ask too.
    assert_eq!(east.site(&["switchover", "--yes"])["epoch"], 3);
    all_go_on();
    east.until_healthy();
    west.until_following();
    east.has_rows(&sessions.into_iter().flat_map(Session::stop).collect::<Vec<_>>());
    until_equal(east, west);
    let rewound = |events: Vec<serde_json::Value>| events.iter().any(|e| e["rule"] == "rejoin");
    assert!(!rewound(east.events()) && !rewound(west.events()));
}

/// Its walreceiver waits at the end of the old timeline, and the delayed replay does not stop it.
#[test]
fn delayed_standby_keeps_its_delay_after_a_site_switchover() {
    let east = Cluster::start(vec![data("a1")], &["durability=async"]);
    let mut west = east.standby_site(vec![data("b1")], &[]);
    west.place(data("b2").tags("replay_delay_ms = 3_600_000"));
    west.join("b2");
    let (delayed, waits) = (
        west.member("b2").direct(),
        "select count(*) from pg_stat_activity where wait_event = 'RecoveryApplyDelay'",
    );
    west.until_following();
    east.sql("a1", "insert into w values (1)");
    west.until("b2 holds the row back", |_| (query(&delayed, waits).ok()? == "1").then_some(()));
    east.site(&["switchover", "--yes"]);
    west.until_field("/members/1/state", "delayed");
    assert_eq!(query(&delayed, "select count(*) from w").unwrap(), "0");
}

mod smoke {
    use super::*;

    #[test]
    fn sessions_survive_a_site_switchover_and_back() {
        let east = Cluster::start(vec![data("a1")], &["durability=async"]);
        let west = east.standby_site(vec![data("b1")], &["durability=async"]);
        switch_over_and_back(&east, &west, ["a1", "b1"]);
    }
}
