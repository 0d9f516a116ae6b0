//! Repeated setups, the audit of long changes, and the token of a standalone router.

use super::set_up;
use crate::common::{
    Background, base_port,
    cluster::{Cluster, data},
    sempre, told, until, words,
};
use std::fs;

#[test]
fn repeated_setup_keeps_the_rules_and_each_change_is_audited() {
    let mut cluster = Cluster::configure(vec![data("m1")]);
    set_up(&mut cluster, "m1", "--engine postgresql --new --app-user shop --allow 10.1.1.1");
    let ok = |line: &str| cluster.ok_at("m1", &words(line));
    let rules = ok("config hba list");
    assert!(rules.contains("10.1.1.1/32"), "{rules}");
    ok("setup --yes --app-user shop");
    assert_eq!(ok("config hba list"), rules);
    assert_eq!(cluster.at("m1", &words("setup --yes --cluster other")).0, 2);
    ok(&format!(
        "config set parameters.app.a={} parameters.app.password_old=Hidden-1 parameters.work_mem=7MB",
        "x".repeat(900)
    ));
    ok("config hba add host a a 10.2.0.0/16 reject --position 2");
    let log = ok("--json audit");
    assert!(
        log.contains("work_mem=7MB")
            && log.contains("hba +2[host a a")
            && !log.contains("Hidden-1"),
        "{log}"
    );
}

#[test]
fn router_follows_its_token_file() {
    let cluster = super::single_member();
    let (member, port, file) =
        (cluster.member("m1"), base_port(), cluster.folder.path().join("token"));
    let ok = |line: &str| cluster.ok_at("m1", &words(line));
    ok("config set restrict_anonymous_reads=on");
    let mut router = sempre();
    router.args(words(&format!(
        "route run --members {} --read-write 127.0.0.1:{port} --read-only 127.0.0.1:{}",
        member.rest(),
        port + 1
    )));
    router.args(["--proxy-protocol-from", "127.0.0.1/32"]);
    router.arg("--ca").arg(member.dir.join("tls/ca.pem")).arg("--token-file").arg(&file);
    fs::write(&file, "a\nb\n").unwrap();
    assert!(told(router.output().unwrap()).2.contains("does not contain a token"));
    fs::write(&file, "unknown").unwrap();
    let _router = Background(router.spawn().unwrap());
    let until_logged = |text| {
        until(text, || {
            // The router reads the rules only for a client on another machine.
            let mut client = std::net::TcpStream::connect(("127.0.0.1", port)).ok()?;
            let login = b"PROXY TCP4 192.0.2.1 127.0.0.1 5 6\r\n\0\0\0\x10\0\x03\0\0user\0a\0\0";
            std::io::Write::write_all(&mut client, login).ok()?;
            ok("--json audit").find(text)
        })
    };
    until_logged("its token is not valid");
    fs::write(&file, ok("access add edge --role viewer --ttl 1s")).unwrap();
    until_logged("its token has expired");
    assert!(ok("--json status").contains("the token of edge has expired"));
}

#[test]
fn member_that_never_starts_does_not_hold_up_the_next() {
    let mut cluster = super::single_member();
    ["absent", "w"]
        .map(crate::common::cluster::witness)
        .into_iter()
        .for_each(|it| cluster.place(it));
    cluster.ok_at("absent", &["join", cluster.ok(&["token"]).trim()]);
    cluster.join("w");
    cluster.until_field("/raft/voters", 2);
}
