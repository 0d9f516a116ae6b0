//! docs/migrate/standalone.md.

use super::{machine, orders, page::Page};
use crate::{
    common::{
        cluster::{Cluster, Member, data, query},
        until,
    },
    mariadb::{
        old::Old,
        rig::{MARIADB, administer},
    },
    operations::package::container::Container,
};
use std::fs;

#[test]
#[ignore = "needs root and a container: scripts/container.sh makes it"]
fn adoption_guide_runs() {
    let mut page = Page::before("migrate/standalone.md", "Loading a dump");
    postgresql(&mut page);
    mariadb(&mut page);
}

/// Adopts the server of Debian's package while systemd runs it.
fn postgresql(page: &mut Page) {
    let cluster = Cluster::configure(vec![data("m1"), data("m2")]);
    let (m1, m2) = (cluster.member("m1"), cluster.member("m2"));
    let login = |member: &Member| member.direct() + "&password=secret";
    let [first, second] = [(); 2].map(|()| machine::boot(&[crate::common::binary()]));
    page.substitute("15", first.ok("ls /etc/postgresql"));
    first.ok(&format!(
        r#"cd /etc/postgresql/*/main; echo auto >start.conf
        printf "port = {}\nlisten_addresses = '{}'\nwork_mem = 7MB\n" >>postgresql.conf
        systemctl daemon-reload; systemctl start "postgresql@$(ls /etc/postgresql)-main"
        runuser -u postgres -- psql -c "alter role postgres password 'secret'""#,
        m1.port, m1.address
    ));
    orders::insert(&login(m1), 1);

    install(&first, m1, &page.block("[postgres]"));
    first.ok(&page.inline("sempre init"));
    orders::insert(&login(m1), 2);
    first.ok(&page.inline("systemctl disable postgresql"));
    let run = format!("systemd-run --unit sempre {}", page.inline("sempre run"));
    first.ok(&run);
    orders::until_rows(&(m1.read_write() + "&password=secret"), "1 2");

    install(&second, m2, "");
    page.substitute("TOKEN", first.ok("sempre token"));
    second.ok(&page.inline("sempre join TOKEN"));
    second.ok(&run);
    machine::until_streaming(&first, 1);
    orders::until_rows(&login(m2), "1 2");
    assert_eq!(query(&login(m2), "show work_mem").unwrap(), "7MB");
    assert!(first.ok(&page.inline("sempre config show")).contains("7MB"));
}

fn install(machine: &Container, member: &Member, more: &str) {
    machine.ok("ln -s /packages/sempre /usr/local/bin");
    let (name, address) = (&member.spec.name, &member.address);
    let text =
        format!("name = '{name}'\ndir = '/var/lib/sempre'\naddresses = ['{address}']\n{more}");
    machine::configure(machine, member, &text);
}

/// Adopts a primary and its replica. They are not services, so there is none to disable.
fn mariadb(page: &mut Page) {
    let mut cluster = Cluster::configure(vec![data("m1"), data("m2")]);
    let [mut primary, mut replica] = ["m1", "m2"].map(|m| start_mariadb(page, cluster.member(m)));
    let Member { address, port, .. } = cluster.member("m1");
    let create = "CREATE USER r IDENTIFIED BY 'x'; GRANT REPLICATION SLAVE ON *.* TO r; \
        CREATE DATABASE shop; CREATE TABLE shop.orders (id INT PRIMARY KEY) SELECT 1 AS id";
    let follow = format!(
        "CHANGE MASTER TO MASTER_HOST = '{address}', MASTER_PORT = {port}, MASTER_USER = 'r', \
         MASTER_PASSWORD = 'x', MASTER_USE_GTID = slave_pos; START SLAVE"
    );
    primary.run(create).unwrap();
    replica.run(&follow).unwrap();
    let select = "SELECT id FROM shop.orders ORDER BY id";
    until("the replica has the row", || replica.run(select).ok().filter(|ids| ids == "1\n"));

    cluster.sh("m1", &page.inline("sempre init --engine mariadb"));
    cluster.sh("m1", &page.inline("sempre run"));
    cluster.primary_is("m1");
    page.substitute("TOKEN", cluster.ok(&["token"]));
    cluster.sh("m2", &page.inline("sempre join TOKEN"));
    cluster.sh("m2", &page.inline("sempre run"));
    cluster.until_healthy();
    assert!(primary.has_ended() && replica.has_ended());
    administer(&cluster, "m1", "INSERT INTO shop.orders VALUES (2)");
    cluster.until("both rows arrive", |c| (administer(c, "m2", select) == "1\n2\n").then_some(()));
}

/// Starts a server, and names it in the member's config file.
fn start_mariadb(page: &mut Page, member: &Member) -> Old {
    let mut old = Old::make(&member.dir.with_extension("old"), &MARIADB);
    let file = old.home.join("my.cnf");
    page.substitute("\"mysql\"", "\"postgres\"");
    page.substitute("/var/lib/mysql", old.data_dir().display());
    page.substitute("/etc/mysql/my.cnf", file.display());
    let Member { address, port, config, .. } = member;
    let options = format!(
        "[mysqld]\nlog_bin = old-bin\nserver-id = {port}\nport = {port}\nbind-address = {address}\n\
         socket = {}/socket\nskip-name-resolve\n",
        old.home.display()
    );
    fs::write(&file, options).unwrap();
    old.start(&file);
    let added = page.block("[mariadb]") + "[ports]";
    fs::write(config, fs::read_to_string(config).unwrap().replace("[ports]", &added)).unwrap();
    old
}
