//! A repository on a local S3 server.

use crate::common::{cluster::Cluster, text};
use sempre_test_support::s3::{Behaviour, Server};
use std::{fs, time::Instant};
use tokio::runtime::Runtime;

pub struct Bucket {
    pub server: Server,
    _runtime: Runtime,
}

impl Bucket {
    /// Starts the server, and creates the repository `main` on it.
    pub fn init(cluster: &Cluster) -> Self {
        Self::init_with(cluster, Behaviour::default())
    }

    /// Like `init`, with a server that has this behavior from its start.
    pub fn init_with(cluster: &Cluster, behaviour: Behaviour) -> Self {
        let bucket = Self::start(cluster);
        bucket.server.behave(behaviour);
        let (code, _, err) = bucket.try_init(cluster, "TOPSECRET");
        assert_eq!(code, 0, "{err}");
        bucket
    }

    /// Starts only the server.
    pub fn start(cluster: &Cluster) -> Self {
        let runtime = Runtime::new().unwrap();
        let server =
            runtime.block_on(Server::start_tls(&cluster.folder.path().join("s3"))).unwrap();
        Self { server, _runtime: runtime }
    }

    /// Runs `backup init main` with this secret key.
    pub fn try_init(&self, cluster: &Cluster, secret: &str) -> (i32, String, String) {
        let [ca, keys] =
            ["s3-ca.pem", "s3-credentials"].map(|name| cluster.folder.path().join(name));
        let config = self.server.config();
        fs::write(&ca, config.ca_pem.unwrap()).unwrap();
        fs::write(
            &keys,
            format!("[default]\naws_access_key_id = me\naws_secret_access_key = {secret}\n"),
        )
        .unwrap();
        let endpoint = config.endpoint.unwrap();
        let init = ["backup", "init", "main", "--s3", "bucket/here", "--s3-endpoint", &endpoint];
        let files = ["--s3-credentials", text(&keys), "--s3-ca", text(&ca)];
        cluster.at(&cluster.running(), &[&init[..], &files[..]].concat())
    }

    /// Takes two backups, and checks that the bucket has the manifest of each.
    pub fn back_up_twice(&self, cluster: &Cluster) {
        let manifests = cluster.folder.path().join("s3/bucket/here/backups");
        for _ in 0..2 {
            let backup = cluster.ok(&["--json", "backup", "run"]);
            let backup: serde_json::Value = serde_json::from_str(&backup).unwrap();
            assert!(manifests.join(backup["id"].as_str().unwrap()).exists(), "{backup}");
        }
    }

    /// Asserts that the log takes about one PUT a second while `commit` runs.
    pub fn assert_batched(&self, commit: impl FnOnce()) {
        let began = Instant::now();
        self.server.take_log();
        commit();
        let (log, seconds) = (self.server.take_log(), began.elapsed().as_secs() as usize);
        let puts = log.iter().filter(|request| request.kind == "PUT").count();
        println!("{puts} PUTs of {} requests in {:?}", log.len(), began.elapsed());
        assert!((1..=seconds + 3).contains(&puts) && log.len() <= 3 * (seconds + 3), "{log:?}");
    }
}
