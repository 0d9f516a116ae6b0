//! A SeaweedFS server in a namespace of its own, 40 ms away from the hosts on network a.

use crate::{
    distance::Distance,
    process,
    rig::{self, Base},
    shell::{self, ip},
    topology::{APP, NAMESPACES, Net},
};
use anyhow::Result;
use std::{fs, path::Path, process::Command, time::Duration};

/// The name of the server's host.
pub const HOST: &str = "s3";
/// The server's access key, as its environment gives it.
pub const KEY: [(&str, &str); 2] =
    [("AWS_ACCESS_KEY_ID", "lab"), ("AWS_SECRET_ACCESS_KEY", "made-up")];
pub(crate) const ENDPOINT: &str = "http://10.77.1.200:8333";
const ADDRESS: &str = "10.77.1.200";
const ROUND_TRIP: Duration = Duration::from_millis(40);
const START_DEADLINE: Duration = Duration::from_secs(120);

/// Makes a `weed` command serve S3 on `address`, with all its files in `dir`.
pub fn configure(weed: &mut Command, address: &str, dir: &Path) {
    weed.args("server -s3 -dir=. -master.telemetry=false -s3.port.iceberg=0".split(' '));
    weed.args("-master.volumeSizeLimitMB=1024 -volume.max=100".split(' '));
    weed.args(["-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]);
    weed.args([format!("-ip={address}"), format!("-ip.bind={address}")]).envs(KEY).current_dir(dir);
}

/// The text of a credentials file with [`KEY`].
pub fn credentials() -> String {
    format!(
        "[default]\n{}",
        KEY.map(|(name, value)| format!("{}={value}\n", name.to_lowercase())).concat()
    )
}

/// The server. It must be dropped before the [`Base`] that started it.
#[derive(Debug)]
pub(crate) struct ObjectStore {
    namespace: String,
    distance: Distance,
}

impl ObjectStore {
    /// Starts the server with the bucket `lab`, and writes its credentials to the file `s3.key`.
    pub async fn start(base: &mut Base, weed: &Path) -> Result<Self> {
        let (switch, namespace, port) =
            (base.topology.namespace("sw"), base.topology.namespace(HOST), Net::A.port(HOST));
        let distance = Distance::connect(
            &Path::new(NAMESPACES).join(&switch),
            vec![vec![port.clone(), "uplink".into()]],
        )?;
        let store = Self { namespace: namespace.clone(), distance };
        store.distance.set_round_trip(ROUND_TRIP);
        ip(&format!("netns add {namespace}"))?;
        ip(&format!("-n {switch} link set dev {port} master br-a up"))?;
        ip(&format!("-n {switch} link set dev uplink netns {namespace}"))?;
        ip(&format!("-n {namespace} addr add {ADDRESS}/24 dev uplink"))?;
        for device in ["lo", "uplink"] {
            ip(&format!("-n {namespace} link set dev {device} up"))?;
        }
        // SeaweedFS names its sockets in /tmp after its ports, which all labs share.
        let mut server = base.topology.command(HOST, None, "sh");
        server
            .args(["-c", "mount --no-canonicalize --bind . /tmp && cd /tmp && exec \"$@\"", "sh"])
            .arg(weed);
        configure(&mut server, ADDRESS, &base.folder(HOST, "root")?);
        base.spawn(HOST, "s3.log", &mut server)?;
        fs::write(base.root.join("s3.key"), credentials())?;
        // The first object makes the server create its volumes.
        for (path, body) in [("lab", ""), ("lab/first", "1")] {
            let mut curl = base.topology.command(APP, None, "curl");
            curl.args(
                "--silent --fail --max-time 30 --noproxy * --aws-sigv4 aws:amz:us-east-1:s3 -X PUT"
                    .split(' '),
            );
            curl.args([
                "--user",
                &format!("{}:{}", KEY[0].1, KEY[1].1),
                "-H",
                "x-amz-content-sha256: UNSIGNED-PAYLOAD",
            ]);
            curl.args(["--data-binary", body, &format!("{ENDPOINT}/{path}")]);
            rig::wait_until("SeaweedFS stores objects", START_DEADLINE, async || {
                shell::run(&mut curl).is_ok()
            })
            .await?;
        }
        Ok(store)
    }
}

impl Drop for ObjectStore {
    fn drop(&mut self) {
        let killed = process::kill_namespace(&Path::new(NAMESPACES).join(&self.namespace));
        if let Err(error) = killed.and(ip(&format!("netns del {}", self.namespace))) {
            eprintln!("lab: {error}");
        }
    }
}
