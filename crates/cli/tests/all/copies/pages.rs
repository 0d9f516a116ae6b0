//! Damaged pages of PostgreSQL are found, and repaired while the server runs.

use crate::common::{
    cluster::{Cluster, data, query},
    writer::Writer,
};
use sempre_model::Condition;
use std::{
    fs::{self, File},
    os::unix::fs::FileExt,
};

const PAGE_BYTES: u64 = 8192;
const SCRUB: [&str; 2] = ["scrub", "--unthrottled"];
const READ: &str = "select count(v) from orders";
const READ_INDEX: &str = "select count(*) from (select from orders order by id limit 5000) o";

/// A cluster with the table `orders`, which is on every member's disk.
fn with_orders(members: &[&str]) -> Cluster {
    let policy: &[&str] = if members.len() == 1 { &["durability=async"] } else { &[] };
    let cluster = Cluster::start(members.iter().map(|name| data(name)).collect(), policy);
    for statement in [
        "create table orders with (autovacuum_enabled = off) as \
         select id, md5(id::text) v from generate_series(1, 5000) id",
        "vacuum freeze orders",
        "alter table orders add primary key (id)",
    ] {
        cluster.sql("a", statement);
    }
    flush(&cluster, members);
    cluster
}

fn flush(cluster: &Cluster, members: &[&str]) {
    cluster.sql("a", "checkpoint");
    let position = cluster.sql("a", "select checkpoint_lsn from pg_control_checkpoint()");
    for standby in &members[1..] {
        let sql = format!("select pg_last_wal_replay_lsn() > '{position}'");
        cluster.until_sql(standby, &sql, "t");
        cluster.sql(standby, "checkpoint");
    }
}

/// A page in a member's files.
struct Page {
    file: File,
    offset: u64,
}

impl Page {
    fn of(cluster: &Cluster, member: &str, relation: &str, block: u64) -> Self {
        let path = cluster.sql(member, &format!("select pg_relation_filepath('{relation}')"));
        let file = File::options().read(true).write(true).open(cluster.data_dir(member).join(path));
        Self { file: file.unwrap(), offset: block * PAGE_BYTES }
    }

    fn read(&self) -> Vec<u8> {
        let mut page = vec![0; PAGE_BYTES as usize];
        self.file.read_exact_at(&mut page, self.offset).unwrap();
        page
    }

    /// Inverts 16 bytes, and returns the damaged page.
    fn damage(&self) -> Vec<u8> {
        let mut page = self.read();
        page[8000..8016].iter_mut().for_each(|byte| *byte = !*byte);
        self.file.write_all_at(&page[8000..8016], self.offset + 8000).unwrap();
        page
    }
}

/// Empties the buffers of a member's server, and damages a page while it is down.
fn damage_while_down(cluster: &mut Cluster, member: &str, page: &Page) -> Vec<u8> {
    cluster.stop(member);
    let damaged = page.damage();
    cluster.run(member);
    cluster.until_sql(member, "select 1", "1");
    damaged
}

fn is_kept(cluster: &Cluster, member: &str, damaged: &[u8]) -> bool {
    let dir = cluster.data_dir(member).with_file_name("damaged-pages");
    let mut files = fs::read_dir(dir).into_iter().flatten();
    files.any(|file| fs::read(file.unwrap().path()).unwrap() == damaged)
}

#[test]
fn table_and_index_pages_of_primary_and_standby_come_from_other_members() {
    let cluster = with_orders(&["a", "b", "c"]);
    let servers = |cluster: &Cluster| ["a", "b"].map(|member| cluster.postmaster(member));
    let before = servers(&cluster);
    let places =
        [("a", "orders", 5), ("a", "orders_pkey", 2), ("b", "orders", 6), ("b", "orders_pkey", 4)];
    let pages = places.map(|(member, relation, block)| {
        let page = Page::of(&cluster, member, relation, block);
        (member, page.read(), page.damage(), page)
    });
    cluster.ok(&SCRUB);
    for (member, intact, damaged, page) in pages {
        // Another member's page has the same LSN, but can have other hint bits.
        let repaired = page.read();
        assert!(repaired != damaged && repaired[..8] == intact[..8], "{member}");
        assert!(is_kept(&cluster, member, &damaged), "{member}");
        assert_eq!([READ, READ_INDEX].map(|sql| cluster.sql(member, sql)), ["5000", "5000"]);
    }
    assert_eq!(servers(&cluster), before);
    cluster.ok(&["compare"]);
}

#[test]
fn page_on_which_a_query_fails_is_repaired_without_a_scrub_command() {
    let mut cluster = with_orders(&["a", "b", "c"]);
    let page = Page::of(&cluster, "b", "orders", 5);
    let damaged = damage_while_down(&mut cluster, "b", &page);
    cluster.until_sql("b", READ, "5000");
    assert!(is_kept(&cluster, "b", &damaged));
    cluster.until_condition_ends(Condition::DamagedPages);
}

#[test]
fn page_that_prevents_logins_comes_from_the_buffers_of_a_standby() {
    let cluster = with_orders(&["a", "b"]);
    // Only the first change logs an image of the page. The query sets its hint bits.
    for statement in
        ["create role r", "alter role r login", "select count(*) from pg_authid", "checkpoint"]
    {
        cluster.sql("a", statement);
    }
    let damaged = Page::of(&cluster, "a", "pg_authid", 0).damage();
    cluster.ok(&["restart", "a"]);
    cluster.until_sql("a", "select rolcanlogin from pg_authid where rolname = 'r'", "t");
    assert!(is_kept(&cluster, "a", &damaged));
}

#[test]
fn page_that_is_being_changed_in_the_buffers_loses_no_row() {
    let cluster = Cluster::start(vec![data("a"), data("b"), data("c")], &[]);
    let writer = Writer::start(&cluster.member("a").read_write(), 0);
    for member in ["a", "b"] {
        flush(&cluster, &["a", "b"]);
        // Every insertion changes the last leaf of the index.
        let last = cluster.sql(member, "select pg_relation_size('w_pkey') / 8192 - 1");
        Page::of(&cluster, member, "w_pkey", last.parse().unwrap()).damage();
        Page::of(&cluster, member, "w", 0).damage();
        cluster.ok(&SCRUB);
        writer.goes_on();
    }
    let rows = writer.stop();
    // The former primary restarts, so it then reads its pages from the disk.
    cluster.until_healthy();
    cluster.switchover(&["--to", "c"]);
    cluster.until_healthy();
    cluster.has_rows(&rows);
    cluster.ok(&["compare"]);
}

#[test]
fn single_member_takes_an_unchanged_page_from_its_backup() {
    let mut cluster = with_orders(&["a"]);
    cluster.add_repository();
    cluster.ok(&["backup", "run"]);
    cluster.sql("a", "insert into w values (1)");
    let page = Page::of(&cluster, "a", "orders", 5);
    let intact = page.read();
    damage_while_down(&mut cluster, "a", &page);
    cluster.ok(&SCRUB);
    assert!(page.read() == intact);
    assert_eq!(cluster.sql("a", READ), "5000");
}

#[test]
fn page_comes_from_an_earlier_backup_if_the_last_one_has_copied_the_damage() {
    let mut cluster = with_orders(&["a"]);
    cluster.add_repository();
    cluster.ok(&["backup", "run"]);
    let page = Page::of(&cluster, "a", "orders", 5);
    let intact = page.read();
    damage_while_down(&mut cluster, "a", &page);
    cluster.ok(&["backup", "run", "--full"]);
    cluster.ok(&SCRUB);
    assert!(page.read() == intact);
}

#[test]
fn page_that_has_changed_since_the_backup_is_not_taken_from_it() {
    let cluster = with_orders(&["a"]);
    cluster.add_repository();
    cluster.ok(&["backup", "run"]);
    // Only the first deletion logs an image of the page.
    cluster.sql("a", "delete from orders where ctid in ('(5,1)', '(5,2)')");
    flush(&cluster, &["a"]);
    let page = Page::of(&cluster, "a", "orders", 5);
    let damaged = page.damage();
    cluster.exits("a", &SCRUB, 1, "SEMPRE-0135");
    cluster.until_condition(Condition::DamagedPages, "public.orders");
    assert!(page.read() == damaged);
}

#[test]
fn page_that_is_damaged_on_all_members_is_not_changed() {
    let members = ["a", "b", "c"];
    let cluster = with_orders(&members);
    let pages = members.map(|member| Page::of(&cluster, member, "orders", 5));
    let damaged = pages.each_ref().map(Page::damage);
    cluster.exits("a", &SCRUB, 1, "SEMPRE-0135");
    cluster.until_condition(Condition::DamagedPages, "public.orders");
    assert!(pages.each_ref().map(Page::read) == damaged);
    assert_eq!(cluster.until_primary(), "a");
}

#[test]
fn truncated_file_is_found_by_the_comparison_that_follows_a_scheduled_scrub() {
    let mut cluster = with_orders(&["a", "b", "c"]);
    let page = Page::of(&cluster, "b", "orders", 5);
    cluster.stop("b");
    page.file.set_len(page.offset).unwrap();
    cluster.run("b");
    // Until the others notice the restart, their status is that of before.
    cluster.until_sql("b", "select 1", "1");
    cluster.until_healthy();
    assert!(cluster.ok(&SCRUB).contains("`sempre compare`"));
    cluster.ok(&["config", "set", "scrub_schedule=*/2 * * * * *"]);
    cluster.until_condition(Condition::DataDiffers, "orders");
    // The read-only ports leave the standby out.
    cluster.ok(&["config", "set", "route_read_only_fallback=false"]);
    cluster.stop("c");
    cluster.ok(&["config", "set", "route_hold_timeout_ms=1000"]);
    let port = cluster.member("b").read_only();
    cluster.until("no standby serves reads", |_| {
        query(&port, READ).err().filter(|error| error.contains("no standby is available"))
    });
    assert_ne!(cluster.sql("b", READ), "5000");
}

#[test]
fn read_beyond_the_end_of_a_file_is_reported_until_the_file_is_replaced() {
    let mut cluster = with_orders(&["a"]);
    let page = Page::of(&cluster, "a", "orders", 5);
    cluster.stop("a");
    page.file.set_len(page.offset).unwrap();
    cluster.run("a");
    cluster.until_sql("a", "select 1", "1");
    let error = cluster.try_sql("a", "select v from orders where id = 4999").unwrap_err();
    assert!(error.contains("could not read block"), "{error}");
    cluster.until_condition(Condition::DataFileShort, "public.orders");
    cluster.sql("a", "drop table orders");
    cluster.sql("a", "checkpoint");
    cluster.until_condition_ends(Condition::DataFileShort);
}
