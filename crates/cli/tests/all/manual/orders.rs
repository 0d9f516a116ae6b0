//! The table `orders`, by which the tests see what a command did to the data.

use crate::common::{
    base_port,
    cluster::{Cluster, dsn, query},
    plain_server::{done, postgres, start},
    until,
};
use std::path::Path;

pub const SELECT: &str = "select string_agg(id::text, ' ' order by id) from orders";

#[track_caller]
pub fn insert(server: &str, id: u32) {
    let sql =
        format!("create table if not exists orders (id int); insert into orders values ({id})");
    query(server, &sql).unwrap();
}

/// Waits until the server answers and has exactly these rows.
pub fn until_rows(server: &str, ids: &str) {
    until(&format!("{server} has the orders {ids}"), || {
        query(server, SELECT).ok().filter(|found| found == ids)
    });
}

/// The rows in a restored data directory. The server puts its socket into the parent.
pub fn in_directory(data_dir: &Path) -> String {
    let port = base_port();
    start(data_dir, port);
    let ids = query(&dsn("127.0.0.1", port), SELECT).unwrap();
    stop(data_dir);
    ids
}

/// The rows that a restore with these options brings back.
pub fn in_repository(cluster: &Cluster, options: &[&str]) -> String {
    let target = cluster.shared_dir("restored").join("data");
    cluster.ok(&[&["restore", "--target", target.to_str().unwrap()], options].concat());
    let ids = in_directory(&target);
    std::fs::remove_dir_all(target.parent().unwrap()).unwrap();
    ids
}

pub fn stop(data_dir: &Path) {
    done(postgres("pg_ctl").arg("-D").arg(data_dir).args(["stop", "-m", "fast"]));
}
