//! Routing metrics of a member, and helpers that read them.

use crate::common::{
    cluster::{Cluster, data, query},
    http_get, until,
};

/// One metric of one pool.
pub fn of_pool(page: &str, name: &str, port: &str) -> Option<f64> {
    let labels = format!("database=\"postgres\",user=\"postgres\",port=\"{port}\"}} ");
    let samples = page.lines().filter(|line| line.starts_with(&format!("{name}{{")));
    samples.filter_map(|line| line.split_once(&labels)).find_map(|(_, value)| value.parse().ok())
}

#[test]
fn pools_of_each_port_show_in_the_metrics() {
    let cluster = Cluster::start(vec![data("m1"), data("m2")], &[]);
    let m1 = cluster.member("m1");
    for _ in 0..3 {
        query(&m1.read_write(), "select 1").unwrap();
    }
    until("a standby takes readers", || query(&m1.read_only(), "select 1").ok());

    let page = until("clients have left", || {
        let page = http_get(&m1.rest(), "/metrics")?;
        let left =
            of_pool(&page, "pgbouncer_pools_client_active_connections", "read_write")? == 0.0;
        left.then_some(page)
    });
    let of = |name: &str, port: &str| of_pool(&page, name, port).expect(&page);
    assert!(of("pgbouncer_stats_queries_pooled_total", "read_write") >= 3.0);
    assert!(of("pgbouncer_stats_sql_transactions_pooled_total", "read_write") >= 3.0);
    assert!(of("pgbouncer_stats_queries_pooled_total", "read_only") >= 1.0);
    assert!(of("pgbouncer_stats_sent_bytes_total", "read_write") > 0.0);
    assert!(of("pgbouncer_pools_client_waiting_connections", "read_write") == 0.0);
    assert!(page.contains("# TYPE pgbouncer_stats_queries_pooled_total counter"));
    for port in ["read_write", "read_only"] {
        let up = |line: &str| line.starts_with("pgbouncer_up{") && line.contains(port);
        assert!(page.lines().any(|line| up(line) && line.ends_with(" 1")), "{page}");
    }
}
