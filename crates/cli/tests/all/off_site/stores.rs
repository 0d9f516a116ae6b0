//! Each store keeps the contract, holds a repository, and holds a copy.

use super::{COPY, Machine, gcs_mock};
use crate::common::cluster::{Cluster, data};
use sempre_backup_jobs::RepositoryLocation;
use sempre_test_support::{free_port, s3, store_contract::check_store_contract};
use std::{net::TcpStream, process::Child};
use tokio::{net::TcpListener, runtime::Runtime};

/// The directory of `scripts/stores.sh`.
const SERVERS: &str = "/var/tmp/sempre-stores";

struct Server(Child);

impl Server {
    fn start(machine: &Machine, port: u16, script: &str) -> Self {
        let server = Self(machine.command(script).spawn().unwrap());
        machine
            .cluster
            .until("the store listens", |_| TcpStream::connect(("127.0.0.1", port)).ok());
        server
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

pub fn with_database() -> Machine {
    let cluster = Cluster::formed(vec![data("m1")], &[]);
    Machine::of(cluster)
}

/// Fills `main`, and restores the database, the files and the image from it and from a copy in `store`.
/// Returns the output of `backup init`.
fn check_copy(machine: &Machine, store: &str) -> String {
    let output = machine.sh(&format!("sempre backup init off --copy-of main {store} 2>&1"));
    machine.sh(&format!("fill 20M; sempre backup run; sempre backup run --files set; sempre backup run --images disk; {COPY}"));
    machine.cluster.sql("m1", "create table late as select 1");
    machine.cluster.until_wal_archived();
    machine.sh(&format!(
        "{COPY}
        for name in main off; do
            sempre --json backup key --repository $name >key
            same --repository-file key
            sempre drill restore --repository $name --check 'psql -c table\\ late'
            sempre backup prune --yes --repository $name
            sempre backup verify --repository $name
        done"
    ));
    output
}

/// `store` has the options of a location, and ends with its parent directory.
fn check(machine: &Machine, store: &str) {
    machine.protect(&format!("{store}/first"));
    let empty = machine.sh("sempre --json backup key").replace("first\"", "empty\"");
    let empty: RepositoryLocation = serde_json::from_str(&empty).unwrap();
    Runtime::new().unwrap().block_on(async { check_store_contract(empty.store()?).await }).unwrap();
    check_copy(machine, &format!("{store}/second"));
}

#[test]
#[ignore = "needs Azurite"]
fn azure() {
    let (machine, port) = (with_database(), free_port());
    let options = "--blobHost 127.0.0.1 --disableTelemetry --skipApiVersionCheck --silent";
    let _server = Server::start(
        &machine,
        port,
        &format!(
            "AZURITE_ACCOUNTS=acct:$(printf made-up | base64) exec {SERVERS}/node_modules/.bin/azurite-blob --blobPort {port} {options}"
        ),
    );
    machine.sh(&format!(r#"url=http://127.0.0.1:{port}/acct
        echo "AccountName=acct;AccountKey=$(printf made-up | base64);BlobEndpoint=$url" >account
        refused ontainer backup init main --azure-credentials account --azure box
        signature=$(printf 'PUT\n\n\n\n\n\n\n\n\n\n\n\nx-ms-version:2023-11-03\n/acct/acct/box\nrestype:container' |
            openssl dgst -sha256 -hmac made-up -binary | base64)
        curl -sf --noproxy '*' -X PUT -H 'x-ms-version: 2023-11-03' \
            -H "Authorization: SharedKey acct:$signature" "$url/box?restype=container""#));
    check(&machine, "--azure-credentials account --azure box");
}

#[test]
fn google_cloud() {
    let (machine, runtime) = (with_database(), Runtime::new().unwrap());
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
    let key = serde_json::json!({
        "gcs_base_url": format!("http://{}", listener.local_addr().unwrap()),
        "disable_oauth": true, "client_email": "", "private_key": "", "private_key_id": "",
    });
    runtime.spawn(axum::serve(listener, gcs_mock::router()).into_future());
    std::fs::write(machine.dir.join("account"), key.to_string()).unwrap();
    machine.sh(r#"echo '{"type": "external_account"}' >federated
        for options in '' '--gcs-credentials federated'; do
            refused iam.disableServiceAccountKeyCreation backup init main --gcs bucket $options
        done"#);
    check(&machine, "--gcs-credentials account --gcs bucket");
}

#[test]
#[ignore = "needs root and OpenSSH"]
fn sftp_with_a_host_key_that_changes() {
    let (machine, port) = (with_database(), free_port());
    let script = format!("for key in host user; do ssh-keygen -qt ed25519 -N '' -f $key; done
        chown postgres host; mkdir -m 777 b/empty
        LD_LIBRARY_PATH=$(echo {SERVERS}/usr/lib/*-linux-gnu) exec setpriv --reuid postgres --regid postgres --clear-groups \
        {SERVERS}/usr/sbin/sshd -D -f /dev/null -h $PWD/host -o ListenAddress=127.0.0.1:{port} -o PidFile=none \
        -o AuthorizedKeysFile=$PWD/user.pub -o StrictModes=no -o 'Subsystem sftp internal-sftp'");
    let _server = Server::start(&machine, port, &script);
    check(
        &machine,
        &format!("--sftp-key user --sftp-host-key host.pub --sftp postgres@127.0.0.1:{port}$PWD/b"),
    );
    machine.sh(&format!("rm host; ssh-keygen -qt ed25519 -N '' -f host; chown postgres host
        refused 'host key' backup copy --from main --to off
        for name in main off; do sempre backup credentials --repository $name --sftp-host-key host.pub; done
        {COPY}"));
}

#[test]
fn bucket_without_conditional_writes_holds_only_a_copy() {
    let (machine, runtime) = (with_database(), Runtime::new().unwrap());
    let server = runtime.block_on(s3::Server::start_careless(&machine.dir.join("b"))).unwrap();
    let store = format!(
        "--s3 bucket/x --s3-credentials account --s3-endpoint {}",
        server.config().endpoint.unwrap()
    );
    machine.sh(&format!(
        "printf '[default]\naws_access_key_id = me\naws_secret_access_key = TOPSECRET\n' >account
        refused conditional backup init main {store}"
    ));
    machine.protect("--dir $PWD/a");
    // Backblaze B2 keeps every version by default.
    server.behave(s3::Behaviour {
        ignores_conditions: true,
        lifecycle_rules: Some(String::new()),
        ..s3::Behaviour::default()
    });
    let output = check_copy(&machine, &store);
    assert!(output.contains("no lifecycle rule"), "{output}");
}
