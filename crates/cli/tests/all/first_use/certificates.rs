//! The certificates of existing servers and of their clients.

use super::drill;
use crate::{
    common::{
        cluster::{Cluster, Spec, data, witness},
        plain_server::{done, home},
        told, words,
    },
    mariadb::{
        old::{self, Old},
        rig,
    },
};
use sempre_test_support::user::give;
use std::{fs, process::Command};

#[test]
fn postgresql_with_a_version_1_certificate_clones_and_migrates_sessions() {
    let mut cluster = super::single_member();
    let dir = home(&cluster);
    for line in [
        "req -new -nodes -subj /CN=db -keyout key -out request",
        "x509 -req -in request -signkey key -out cert",
    ] {
        done(Command::new("openssl").args(words(line)).current_dir(&dir));
    }
    give(&dir.join("key"), "postgres");
    cluster.ok(&words(&format!(
        "config set parameters.ssl_cert_file={0}/cert parameters.ssl_key_file={0}/key",
        dir.display()
    )));
    for name in ["m2", "m3"] {
        cluster.place(data(name));
        cluster.join(name);
    }
    cluster.until_healthy();
    cluster.until("the routers end TLS", |it| {
        it.status().filter(|it| it["blocked_sessions"][0].is_null())
    });
    assert_eq!(drill(&cluster, "")["sessions_ended"], 0);
}

#[test]
#[ignore = "needs MySQL"]
fn mysql_keeps_client_certificates_and_its_socket() {
    let (mut cluster, make) = (Cluster::configure(Vec::new()), rig::mysql());
    let home = old::place(&mut cluster, &make, "m1");
    let (mut server, file) = (Old::make(&home, &make), home.join("my.cnf"));
    fs::write(&file, "[mysqld]\nskip_networking\nsecure_file_priv = NULL\n").unwrap();
    server.start(&file);
    server.run("CREATE USER x IDENTIFIED BY 'p' REQUIRE X509").unwrap();
    let (code, _, notes) = cluster.at("m1", &words("init --engine mysql"));
    assert!(code == 0 && notes.contains("replaces the generated one"), "{notes}");
    cluster.run("m1");
    cluster.primary_is("m1");
    let dir = server.data_dir();
    let more = format!("{}\nclient_ca_file = {:?}", make.config, dir.join("ca.pem"));
    cluster.place(Spec { more, ..data("m2") });
    cluster.join("m2");
    cluster.place(witness("w"));
    cluster.join("w");
    cluster.until_healthy();
    assert!(sempre_mysql::server_on(&dir).unwrap().is_some(), "the donor seems to be stopped");
    cluster.ok(&words("rotate ca --yes"));
    assert_eq!(cluster.until_healthy()["primary"], "m1");
    assert_eq!(server.run("SELECT @@read_only").unwrap(), "0\n");
    for name in ["m1", "m2"] {
        let member = cluster.member(name);
        let login = format!(
            "--no-defaults -ux -pp -h{} -P{} --ssl-cert=client-cert.pem --ssl-key=client-key.pem -e do(1)",
            member.address, member.port
        );
        let (code, _, error) =
            told(Command::new("mariadb").args(words(&login)).current_dir(&dir).output().unwrap());
        assert_eq!(code, 0, "{login}: {error}");
    }
}
