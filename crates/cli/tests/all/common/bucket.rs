//! A repository on a local S3 server.

use crate::common::cluster::Cluster;
use sempre_test_support::s3::Server;
use std::{fs, time::Instant};
use tokio::runtime::Runtime;

pub struct Bucket {
    pub server: Server,
    _runtime: Runtime,
}

impl Bucket {
    /// Starts the server, and creates the repository `main` on it.
    pub fn init(cluster: &Cluster) -> Self {
        let path = |name: &str| cluster.folder.path().join(name);
        let runtime = Runtime::new().unwrap();
        let server = runtime.block_on(Server::start_tls(&path("s3"))).unwrap();
        let (config, ca, keys) = (server.config(), path("s3-ca.pem"), path("s3-credentials"));
        fs::write(&ca, config.ca_pem.unwrap()).unwrap();
        let lines = "[default]\naws_access_key_id = me\naws_secret_access_key = TOPSECRET\n";
        fs::write(&keys, lines).unwrap();
        let endpoint = config.endpoint.unwrap();
        let init = ["backup", "init", "main", "--s3", "bucket/here", "--s3-endpoint", &endpoint];
        let files = ["--s3-credentials", keys.to_str().unwrap(), "--s3-ca", ca.to_str().unwrap()];
        cluster.ok(&[&init[..], &files[..]].concat());
        Self { server, _runtime: runtime }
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
