//! End-to-end authentication on the peer port, and automatic certificate renewal.

use crate::{
    bad_input::rig::{self, Member},
    common::{cluster::witness, until},
};
use sempre_model::{MemberId, Path as NetPath};
use sempre_net::{Authority, Identity, MEMBER_LIFETIME, Peers, call_unauthenticated};
use std::{
    fs,
    net::TcpStream,
    os::unix::fs::chown,
    sync::Arc,
    time::{Duration, SystemTime},
};

const WITHIN: Duration = Duration::from_secs(5);

/// The cluster's CA, read from the cluster state of a stopped member.
fn authority(member: &Member) -> Authority {
    let config = sempre_member::Config::read(&member.config).unwrap();
    let record = std::thread::spawn(move || {
        tokio::runtime::Runtime::new()
            .unwrap()
            .block_on(sempre_agent::setup::recover::preview(&config))
    })
    .join()
    .unwrap()
    .unwrap()
    .record;
    let cluster = record.cluster.unwrap();
    Authority::from_pem(&cluster.ca_certificate, &cluster.ca_key).unwrap()
}

fn id(name: &str) -> MemberId {
    MemberId::new(name).unwrap()
}

/// Calls `member` as the holder of this identity.
fn call(member: &Member, identity: Identity) -> Result<(), String> {
    let known = sempre_member::Config::read(&member.config).unwrap().member(1);
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let mine = vec![NetPath { host: "127.0.0.1".into() }];
        let peers = Peers::new(identity.member().clone(), mine, Arc::new(identity)).unwrap();
        peers.set_members([&known]);
        let body = b"1"[..].to_vec().into();
        let called = peers.call(&known.name, "verify", body, WITHIN).await;
        called.map(drop).map_err(|error| error.to_string())
    })
}

#[test]
fn invalid_peer_certificates_are_refused_and_logged() {
    let mut member = Member::new("m1").serving(&[]);
    let second = Member::with(witness("m2"));
    let token = member.sempre(&["token"]).ok().out.clone();
    second.sempre(&["join", token.trim()]).ok();
    member.stop();
    let authority = authority(&member);
    member.start();

    // Control case: a valid certificate is accepted.
    until("m2 may call", || {
        call(&member, Identity::issue(&authority, &id("m2"), MEMBER_LIFETIME).unwrap()).ok()
    });

    // Without a certificate, anything but `join` is refused.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let error = runtime
        .block_on(call_unauthenticated(
            (&member.address, member.port + 4),
            authority.fingerprint(),
            "verify",
            "1".into(),
            WITHIN,
        ))
        .unwrap_err();
    assert!(error.to_string().contains("certificate"), "{error}");
    member.until_logged("needs a member's certificate");

    // Refusal log lines are rate-limited, and a restart resets the limit.
    let again = |member: &mut Member| {
        member.stop();
        member.start();
        until("the port is open", || TcpStream::connect((&*member.address, member.port + 4)).ok());
    };

    // An expired certificate.
    again(&mut member);
    let expired = Identity::issue(&authority, &id("m2"), Duration::ZERO).unwrap();
    until("it expires", || {
        (SystemTime::now() > expired.expires_at() + Duration::from_secs(1)).then_some(())
    });
    call(&member, expired).unwrap_err();
    member.until_logged("certificate expired");

    again(&mut member);
    // A certificate that is correct except for its CA.
    let cluster_id = authority.cluster_id().to_owned();
    let foreign = Authority::new("main", &cluster_id).unwrap();
    call(&member, Identity::issue(&foreign, &id("m2"), MEMBER_LIFETIME).unwrap()).unwrap_err();
    // The client does not trust the member, so it never presents its own certificate. crates/net
    // tests what a member logs about a forged one.

    again(&mut member);
    // A certificate for a name that is not, or is no longer, a member.
    call(&member, Identity::issue(&authority, &id("m7"), MEMBER_LIFETIME).unwrap()).unwrap_err();
    member.until_logged("m7 is not a member of this cluster");

    assert!(member.agent_lives());
    member.until("two members, as before", |status| {
        status["members"].as_array().is_some_and(|members| members.len() == 2)
    });
}

/// At startup, a member replaces a certificate that is about to expire or has expired.
#[test]
fn expiring_certificate_is_renewed_at_startup() {
    let mut member = Member::new("m1").serving(&[]);
    let mut second = Member::with(witness("m2"));
    let token = member.sempre(&["token"]).ok().out.clone();
    second.sempre(&["join", token.trim()]).ok();
    second.start();
    member.until("both are heard", |status| status["raft"]["voters"] == 2);
    member.stop();
    second.stop();
    let authority = authority(&member);
    for (member, lifetime) in
        [(&mut member, Duration::ZERO), (&mut second, Duration::from_secs(30))]
    {
        let old = Identity::issue(&authority, &id(&member.spec.name), lifetime).unwrap();
        until("it is due", || old.due_for_renewal(SystemTime::now()).then_some(()));
        let tls = member.dir.join("tls");
        old.save(&tls).unwrap();
        let (uid, gid) = rig::member_ids();
        for file in fs::read_dir(&tls).unwrap() {
            chown(file.unwrap().path(), Some(uid), Some(gid)).unwrap();
        }
        member.start();
        member.until_logged("certificate renewed");
        let renewed = Identity::load(&tls).unwrap();
        assert!(!renewed.due_for_renewal(SystemTime::now() + MEMBER_LIFETIME / 2));
    }
    member.until("they agree again", |status| status["writable"] == true);
}
