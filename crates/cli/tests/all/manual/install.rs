//! docs/guides/install.md, on three machines with systemd.

use super::{ROOT, machine, orders, page::Page, shell::terminal};
use crate::{
    common::{
        cluster::{Cluster, Member, data},
        until,
    },
    operations::package::container::Container,
};
use std::{fs, path::PathBuf};

#[test]
#[ignore = "needs root and a container: scripts/container.sh makes it"]
fn install_guide_runs() {
    let mut page = Page::starting_at("guides/install.md", "Installing by hand");
    let cluster = Cluster::configure(vec![data("db1"), data("db2"), data("db3")]);
    let packages = make_packages(&mut page, &cluster);
    let machines: Vec<_> =
        cluster.members.iter().map(|member| install(&mut page, &packages, member)).collect();
    let first = &machines[0];

    // The machines have no MySQL, which the check must notice.
    let [doctor, doctor_for_mysql, _] = page.lines("sempre doctor");
    first.ok(&doctor);
    let (code, findings, _) = first.sh(&doctor_for_mysql);
    assert!(code == 1 && findings.contains("mysqld"), "{findings}");

    let mut token = first.ok(&page.block("sempre init"));
    for machine in &machines[1..] {
        page.substitute("TOKEN", token);
        let [_, _, doctor_with_token] = page.lines("sempre doctor");
        machine.ok(&doctor_with_token);
        machine.ok(&page.block("sempre join"));
        token = first.ok("sempre token");
    }
    machine::until_streaming(first, 2);
    until("there is no warning", || first.ok(&page.inline("sempre status")).find("no warnings"));
    connect(&mut page, &cluster, first);
}

fn make_packages(page: &mut Page, cluster: &Cluster) -> Vec<PathBuf> {
    page.substitute("FILE", crate::common::binary());
    let make = page.inline("make package BINARY=FILE");
    terminal(&cluster.members[0].config, &format!("CARGO_TARGET_DIR=$PWD {make} -C '{ROOT}'"));
    let files = fs::read_dir(cluster.folder.path().join("package")).unwrap();
    files.map(|file| file.unwrap().path()).collect()
}

/// The machine of `db3` gets the tarball and the tags, and the others get the .deb.
fn install(page: &mut Page, packages: &[PathBuf], member: &Member) -> Container {
    page.substitute("db1", &member.spec.name);
    page.substitute("10.0.0.1\"", format!("{}\"", member.address));
    page.substitute("10.1.0.1", format!("{}0", member.address));
    let machine = machine::boot(packages);
    machine.ok(&page.block("disable --now postgresql"));
    let [deb, tarball] = page.lines("apt install");
    let (unpack, tags) = match member.spec.name.as_str() {
        "db3" => (tarball, page.block("[tags]")),
        _ => (deb, String::new()),
    };
    machine.ok(&format!("cd /packages; {unpack}"));
    machine::configure(&machine, member, &(page.block("addresses =") + &tags));
    machine
}

fn connect(page: &mut Page, cluster: &Cluster, primary: &Container) {
    let examples = ["10.0.0.1:6432", "10.0.0.2:6432", "10.0.0.3:6432"];
    for (example, member) in examples.into_iter().zip(&cluster.members) {
        page.substitute(example, format!("{}:{}", member.address, member.port + 1));
    }
    page.substitute("sudo -u postgres", "runuser -u postgres --");
    page.substitute("...", "secret");
    let block = page.block("CREATE ROLE");
    let (psql, sql) = block.split_once('\n').unwrap();
    let port = cluster.members[0].port;
    primary.ok(&format!("PGPORT={port} {psql} -v ON_ERROR_STOP=1 <<END\n{sql}END"));
    let [uri] = page.lines("postgresql://");
    orders::insert(&format!("{uri}?password=secret"), 1);
    for Member { address, port, .. } in &cluster.members {
        orders::until_rows(&format!("postgresql://app:secret@{address}:{port}/app"), "1");
    }
}
