//! A repository that a witness served, and that another cluster then took over.

use super::repositories::open;
use crate::{common::until, upgrade::released::V0_2_0};
use bytes::Bytes;
use sempre_backup::{
    Error, Remote, Store, Writer,
    serve::{Reading, Rule, Server},
};
use sempre_image_backup::{ExtentState, SourceSettings, open_source};
use sempre_net::{Caller, Handler, MEMBER_LIFETIME, PeerServer, RpcError, Streamed};
use sempre_test_support::identity::{authority, identity, member};
use std::{fs, os::unix::net::UnixStream, path::Path, sync::Arc, time::UNIX_EPOCH};

// The backups of the image `vm`, oldest first.
const RELEASED: &str = "20261229T234447Z-c102300e";
const REMEMBERED: &str = "20261229T234450Z-581d89e8";
const ACCEPTED: &str = "20261229T234452Z-3faeea3d";
const KILLED: &str = "20261229T234455Z-38db90d7";
/// A time within the lease of the killed backup.
const AFTER_KILL_UNIX_MS: u64 = 1_798_587_900_000;
const DAY_MS: u64 = 24 * 3600 * 1000;

#[tokio::test]
async fn take_over_of_0_2_0_fences_the_old_cluster_and_older_generations() {
    let unpacked = V0_2_0.unpack(&["repository-served"]);
    let repository = open(&unpacked).await;
    let old = repository.clone().written_by("252254406076d7f8");
    assert!(matches!(old.expect_owner().await, Err(Error::TakenOver { .. })));
    let new = repository.written_by("f0506d84789f3991");
    assert!(matches!(new.expect_unfenced(4).await, Err(Error::Fenced { below: 5, .. })));
    new.expect_unfenced(5).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn marks_of_0_2_0_release_unforget_and_accept_backups() {
    let unpacked = V0_2_0.unpack(&["repository-served"]);
    let image = open(&unpacked).await.image("vm").unwrap();
    image.collect(AFTER_KILL_UNIX_MS).await.unwrap();
    let ids = Vec::from_iter(image.backups().await.unwrap().into_iter().map(|backup| backup.id));
    assert_eq!(ids, [RELEASED, REMEMBERED, ACCEPTED]);
    assert!(image.held().await.unwrap().is_empty());
    assert_eq!(image.accepted().await.unwrap(), [ACCEPTED.to_owned()].into());
    let verified = image.verify(None, Default::default(), Arc::default()).await.unwrap();
    assert_eq!((verified.backups, verified.damages), (3, vec![]));
}

#[tokio::test]
async fn announcement_of_0_2_0_protects_its_parent_and_is_adopted_by_its_owner() {
    let unpacked = V0_2_0.unpack(&["repository-served"]);
    let image = open(&unpacked).await.image("vm").unwrap();
    image.forget(ACCEPTED).await.unwrap();
    for (now, packs) in [(AFTER_KILL_UNIX_MS, 0), (AFTER_KILL_UNIX_MS + DAY_MS, 2)] {
        let plan = image.plan_collection(now).await.unwrap();
        assert_eq!((plan.packs.len(), plan.blocked), (packs, vec![]));
    }
    let outcome = unpacked.path().join("repository/images/vm/backups").join(KILLED);
    for owner in ["m2", "m1"] {
        Writer::announce_of(&image, AFTER_KILL_UNIX_MS, false, Some(owner)).await.unwrap();
        assert_eq!(outcome.exists(), owner == "m1");
    }
}

#[tokio::test]
async fn adopted_and_revoked_attempts_of_0_2_0_are_neither_backups_nor_damage() {
    let unpacked = V0_2_0.unpack(&["repository-served"]);
    for (name, backups) in [("vm", 3), ("failed", 0)] {
        let catalog = open(&unpacked).await.image(name).unwrap().catalog().await.unwrap();
        assert_eq!((catalog.backups.len(), catalog.unreadable.len()), (backups, 0), "{name}");
    }
}

struct Witness(Arc<Server>);

#[async_trait::async_trait]
impl Handler for Witness {
    async fn handle(&self, _: Caller, method: &str, _: Bytes) -> Result<Bytes, RpcError> {
        Err(RpcError::UnknownMethod(method.to_owned()))
    }

    fn streamed(&self) -> Option<Arc<dyn Streamed>> {
        Some(self.0.connection())
    }
}

/// Deletes a pack of the oldest backup through a new server, after the immutability period.
async fn delete_pack(root: &Path, number: u32, code: Option<&str>) -> Result<(), String> {
    let (folder, confirm_clock) = (root.join("repository"), code.map(str::to_owned));
    let rule = Rule {
        machines: false,
        folder: folder.clone(),
        window_days: Some(1),
        quota_bytes: None,
        confirm_clock,
    };
    let wall_ms = UNIX_EPOCH.elapsed().unwrap().as_secs() * 1000 + 2 * DAY_MS;
    let now = Arc::new(move || Reading { wall_ms, up_ms: 0, boot: "boot".into() });
    let witness = Witness(Arc::new(Server::by("w1", vec![rule], &root.join("served"), now)));
    let [own, client] = ["w1", "m1"].map(|name| identity(authority(), name, MEMBER_LIFETIME));
    client.save(&root.join("tls")).unwrap();
    let addresses = vec!["127.0.0.1:0".parse().unwrap()];
    let server = PeerServer::start(addresses, Arc::new(own), Arc::new(|_| true), Arc::new(witness));
    let server = server.await.unwrap();

    let port = server.local_addresses()[0].port();
    let store = Remote::new(
        member("w1"),
        vec!["127.0.0.1".into()],
        port,
        root.join("tls"),
        folder,
        Remote::RETRY_POLICY,
    );
    let pack = format!("images/vm/packs/{RELEASED}/{number:08}");
    store.delete(&pack).await.map_err(|error| error.to_string())
}

#[tokio::test(flavor = "multi_thread")]
async fn pack_references_of_0_2_0_protect_only_the_listed_packs() {
    let unpacked = V0_2_0.unpack(&["repository-served"]);
    open(&unpacked).await.image("vm").unwrap().hold(ACCEPTED, "audit").await.unwrap();
    let why = delete_pack(unpacked.path(), 0, None).await.unwrap_err();
    assert!(why.contains(ACCEPTED), "{why}");
    delete_pack(unpacked.path(), 1, None).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn stopped_clock_of_0_2_0_refuses_deletions_until_it_is_confirmed() {
    let unpacked = V0_2_0.unpack(&["repository-served"]);
    let root = unpacked.path();
    // This creates the clock's file, whose name depends on the repository's path.
    delete_pack(root, 0, None).await.unwrap();
    let file = fs::read_dir(root.join("served")).unwrap().next().unwrap().unwrap().path();
    fs::copy(root.join("clock.json"), file).unwrap();

    let why = delete_pack(root, 1, None).await.unwrap_err();
    assert!(why.contains("72 hours") && why.contains("72553de2"), "{why}");
    delete_pack(root, 1, Some("72553de2")).await.unwrap();
}

mod full {
    use super::*;

    #[tokio::test]
    #[ignore = "needs QEMU"]
    async fn bitmap_of_0_2_0_is_trusted_after_one_full_read() {
        let unpacked = V0_2_0.unpack(&["repository-served"]);
        let backup = open(&unpacked).await.image("vm").unwrap().backup(ACCEPTED).await.unwrap();
        let label: serde_json::Value = serde_json::from_str(&backup.label).unwrap();
        let socket = unpacked.path().join("nbd.sock");
        let mut nbd = tokio::process::Command::new("/var/tmp/sempre-qemu/root/usr/bin/qemu-nbd");
        nbd.args(["-rt", "-B", "sempre", "-k"]).arg(&socket).arg(unpacked.path().join("vm.qcow2"));
        let _server = nbd.kill_on_drop(true).spawn().unwrap();
        until("qemu-nbd listens", || UnixStream::connect(&socket).ok());

        let settings = SourceSettings {
            path: format!("nbd+unix:///?socket={}", socket.display()),
            bitmap: Some("sempre".into()),
            parent_state: label["bitmap_state"].as_str().map(str::to_owned),
            ..Default::default()
        };
        // That release stored only samples, which cannot rule out a rollback of the image.
        let parent_state = {
            let first = open_source(&settings).unwrap();
            assert_eq!(first.source.extents(0, 1 << 16).unwrap()[0].state, ExtentState::Data);
            assert!(first.notes.concat().contains("did not store its ranges"));
            first.bitmap_state.clone()
        };
        let settings = SourceSettings { parent_state, ..settings };
        let opened = open_source(&settings).unwrap();
        assert_eq!(opened.source.extents(0, 1 << 16).unwrap()[0].state, ExtentState::Clean);
        assert_eq!(opened.bitmap_state, settings.parent_state);
    }
}
