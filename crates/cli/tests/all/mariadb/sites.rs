//! Tests of a MariaDB or MySQL cluster with a standby site.

mod unmanaged;
mod variants;

use crate::{
    common::{
        cluster::{Cluster, Spec, data, witness},
        site::SiteRouter,
        until,
    },
    mariadb::rig::{
        EngineSetup, MARIADB, Writer, administer, cluster_with, connect, has_rows, routed, trust,
        try_to_administer,
    },
};
use std::fs;

/// Data members with these names, and a witness for a name that ends in `w`.
fn members(make: &EngineSetup, names: &[&str]) -> Vec<Spec> {
    let spec = |name: &&str| match name.ends_with('w') {
        true => witness(name),
        false => Spec { more: make.config.clone(), ..data(name) },
    };
    names.iter().map(spec).collect()
}

/// A primary site, and its standby site `west`.
fn two_sites(make: &EngineSetup, east: &[&str], west: &[&str]) -> (Cluster, Cluster) {
    let east = cluster_with(make, "standbys", members(make, east));
    let west = east.standby_site(members(make, west), &[]);
    (east, west)
}

/// Starts a standalone router that knows both sites.
fn router(make: &EngineSetup, east: &Cluster, west: &Cluster) -> (SiteRouter, (String, u16)) {
    let reader = "CREATE USER reader@'%' IDENTIFIED BY 'y'; GRANT SELECT ON mysql.user TO reader";
    administer(east, &primary(east), reader);
    let password = east.folder.path().join("reader.password");
    fs::write(&password, "y").unwrap();
    let password = password.to_str().unwrap();
    let options =
        ["--engine", make.name, "--auth-user", "reader", "--auth-password-file", password];
    // MySQL's accounts log in over TLS.
    let file = |name: &str| east.members[0].dir.join("tls").join(name).display().to_string();
    let (ca, pem) = (file("ca.pem"), file("member.pem"));
    let tls = ["--database-ca", &ca, "--cert", &pem, "--key", &pem];
    let tls = if make.name == "mysql" { &tls[..] } else { &[] };
    let router = SiteRouter::start(&[east, west], &[&options[..], tls].concat());
    let address = ("127.0.0.1".to_owned(), router.port);
    (router, address)
}

fn primary(site: &Cluster) -> String {
    site.until("the site has a primary", |site| Some(site.status()?["primary"].as_str()?.into()))
}

fn databases(site: &Cluster) -> impl Iterator<Item = &str> {
    site.members.iter().filter(|m| !m.spec.witness).map(|m| m.spec.name.as_str())
}

/// Waits until every database of `site` has the same rows as the primary of `source`.
fn until_equal(source: &Cluster, site: &Cluster) {
    let sql = "SELECT COUNT(*), SUM(id) FROM t.w";
    let expected = administer(source, &primary(source), sql);
    for name in databases(site) {
        until(&format!("{name} has the rows of the primary"), || {
            (try_to_administer(site, name, sql).ok()? == expected).then_some(())
        });
    }
}

/// The values of `t.w.id` that were inserted in the files that a member has saved.
fn saved_rows(site: &Cluster, name: &str) -> Vec<i64> {
    let files = fs::read_dir(site.member(name).dir.join("salvage")).unwrap();
    let text: String = files
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.is_file())
        .map(|file| fs::read(file).unwrap())
        .map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
        .collect();
    let row = |line: &str| line.strip_prefix("###   @1=")?.split(' ').next()?.parse().ok();
    text.lines().filter_map(row).collect()
}

/// Waits until the standbys of a site run after a restart, and promotes the site.
fn fail_over(site: &Cluster) {
    site.until("the standbys run", |site| {
        let status = site.status()?;
        let standbys = status["members"].as_array()?.iter().filter(|m| m["role"] == "standby");
        (standbys.count() == databases(site).count()).then_some(())
    });
    site.site(&["failover", "--yes"]);
}

/// Switches to the standby site and back, while sessions write through the routers of both sites
/// and through a standalone one.
fn switch_over_and_back(make: &EngineSetup, east: &Cluster, west: &Cluster) {
    let (_router, standalone) = router(make, east, west);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let trust = trust(east);
    let mut session =
        until("the router serves", || runtime.block_on(connect(&standalone, &trust)).ok());
    runtime.block_on(session.run(["SET @kept = 7"])).unwrap();
    let last = |site| routed(site, databases(site).last().unwrap());
    let ports = [standalone, last(east), last(west)].into_iter().zip(1..);
    let writers: Vec<_> =
        ports.map(|(port, n)| Writer::at(vec![port], trust.clone(), n * 1_000_000)).collect();
    for (epoch, to, from) in [(2, west, east), (3, east, west)] {
        writers.iter().for_each(|writer| writer.until_written(5));
        assert_eq!(east.site(&["switchover", "--yes"])["epoch"], epoch);
        assert_eq!(runtime.block_on(session.query("SELECT @kept")).unwrap().value(), "7");
        from.until_following();
        to.until_healthy();
    }
    writers.iter().for_each(|writer| writer.until_written(5));
    for written in writers.into_iter().map(Writer::stop_without_errors).collect::<Vec<_>>() {
        has_rows(east, &primary(east), &written);
    }
    until_equal(east, west);
    for site in [east, west] {
        assert_eq!(site.events_of(&["rejoin"]), [""; 0]);
    }
}

/// The standby site misses two commits, and starts again when the primary site is gone.
fn lose_primary_site(east: &mut Cluster, west: &mut Cluster) {
    until_equal(east, west);
    west.kill_site();
    administer(east, &primary(east), "INSERT INTO t.w VALUES (-1); INSERT INTO t.w VALUES (-2)");
    until_equal(east, east);
    east.kill_site();
    west.run_site();
    fail_over(west);
}

/// Every member of the old site saves exactly the missed commits, and then follows.
fn return_old_site(east: &mut Cluster, west: &Cluster) {
    east.run_site();
    east.until_field("/phase", "following");
    east.until_following();
    until_equal(west, east);
    for name in databases(east) {
        assert_eq!(saved_rows(east, name), [-1, -2], "{name}");
        let is_named = |text: &String| text.starts_with(name) && text.contains("is saved in");
        until("an event names the file", || {
            east.events_of(&["rejoin"]).iter().any(is_named).then_some(())
        });
    }
}

#[test]
fn mariadb_sites_switch_over_and_fail_over() {
    let (mut east, mut west) = two_sites(&MARIADB, &["a1", "a2"], &["b1", "b2"]);
    switch_over_and_back(&MARIADB, &east, &west);
    lose_primary_site(&mut east, &mut west);
    administer(&west, &primary(&west), "INSERT INTO t.w VALUES (1)");
    return_old_site(&mut east, &west);
}
