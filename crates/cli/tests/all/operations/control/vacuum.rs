//! No change of role keeps VACUUM from removing rows, and the status names what does.

use super::start;
use sempre_model::Condition;

#[test]
fn former_primary_releases_its_horizons_and_keeps_the_wal() {
    let mut cluster = start(&["m1", "m2", "m3"], &["postgresql.hot_standby_feedback=on"]);
    let held = "select count(xmin) from pg_replication_slots";
    cluster.until_sql("m1", held, "2");
    cluster.stop("m3");
    let needed = cluster.sql("m1", "select pg_current_wal_lsn()");
    cluster.sql("m1", "create table t as select generate_series(1, 10000) n");
    cluster.switchover(&["--to", "m2"]);
    cluster.until_sql("m2", held, "1");
    cluster.sql("m2", "delete from t");
    cluster.until("VACUUM removes the rows", |cluster| {
        cluster.sql("m2", "vacuum t");
        (cluster.sql("m2", "select pg_relation_size('t')") == "0").then_some(())
    });
    let retains = format!("select min(restart_lsn) <= '{needed}' from pg_replication_slots");
    assert_eq!(cluster.sql("m1", &retains), "t");
}

#[test]
fn status_names_the_transaction_that_holds_the_horizon() {
    let settings = [
        "postgresql.autovacuum_freeze_max_age=100000",
        "postgresql.max_prepared_transactions=1",
        "postgresql.hot_standby_feedback=on",
    ];
    let cluster = start(&["m1", "m2", "m3"], &settings);
    cluster.sql("m1", "begin; create table t (); prepare transaction 'forgotten'");
    let consume =
        "do 'begin for n in 1..11000 loop perform txid_current(); rollback; end loop; end'";
    cluster.sql("m1", consume);
    cluster.until_condition(
        Condition::VacuumBlocked,
        "prepared transaction 'forgotten' keeps VACUUM from removing rows",
    );
    cluster.sql("m1", "rollback prepared 'forgotten'");
    cluster.until_healthy();
}

#[test]
fn status_names_a_users_slot_that_holds_the_horizon_on_a_former_primary() {
    let mut cluster = start(&["m1", "m2", "m3"], &["postgresql.hot_standby_feedback=on"]);
    cluster.until_sql("m1", "select count(xmin) from pg_replication_slots", "2");
    cluster.stop("m3");
    cluster.sql("m1", "select pg_copy_physical_replication_slot('sempre_m3', 'reports')");
    cluster.switchover(&["--to", "m2"]);
    cluster
        .until_condition(Condition::PhysicalSlotHoldsXmin, "reports on the standby m1 has an xmin");
    cluster.sql("m1", "select pg_drop_replication_slot('reports')");
    cluster.until_condition_ends(Condition::PhysicalSlotHoldsXmin);
}
