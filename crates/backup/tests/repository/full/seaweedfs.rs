//! The store against SeaweedFS, a complete S3 server with Object Lock.

use crate::{
    common::{
        Fixture,
        promises::check_store_contract,
        s3::{HASTE, key},
    },
    s3_wal::{check_seal, create},
};
use anyhow::{Result, ensure};
use sempre_backup::{S3, S3Config};
use sempre_test_support::free_port;
use std::{
    process::{Child, Command, Stdio},
    sync::Arc,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

struct Weed(Child);

impl Drop for Weed {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn put(url: &str, header: &str, body: &str) -> Result<bool> {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--fail", "--noproxy", "*", "--aws-sigv4", "aws:amz:us-east-1:s3"]);
    curl.args(["--user", "me:TOPSECRET", "-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]);
    Ok(curl
        .args(["-X", "PUT", "-H", header, "--data-binary", body, url])
        .output()?
        .status
        .success())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs SeaweedFS"]
async fn seaweedfs_keeps_the_promises_and_reports_object_lock() -> Result<()> {
    let (dir, port) = (tempfile::tempdir()?, free_port());
    let mut weed = Command::new(std::env::var("SEMPRE_WEED")?);
    weed.args(["server", "-s3", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false"]);
    weed.args(["-s3.port.iceberg=0", "-master.volumeSizeLimitMB=64", "-volume.max=100", "-dir=."]);
    weed.args([
        "-filer.localSocket=filer.sock",
        "-s3.localSocket=s3.sock",
        &format!("-s3.port={port}"),
    ]);
    for name in [
        "master.port",
        "master.port.grpc",
        "volume.port",
        "volume.port.grpc",
        "filer.port",
        "filer.port.grpc",
        "s3.port.grpc",
    ] {
        weed.arg(format!("-{name}={}", free_port()));
    }
    weed.envs([("AWS_ACCESS_KEY_ID", "me"), ("AWS_SECRET_ACCESS_KEY", "TOPSECRET")]);
    let _weed = Weed(weed.current_dir(&dir).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?);
    let (endpoint, began) = (format!("http://127.0.0.1:{port}"), Instant::now());
    while !put(&format!("{endpoint}/plain"), "accept: */*", "")? {
        ensure!(began.elapsed() < Duration::from_secs(90), "SeaweedFS did not start");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    let store = |bucket: &str, prefix: &str| {
        let config = S3Config {
            endpoint: Some(endpoint.clone()),
            region: "us-east-1".into(),
            bucket: bucket.into(),
            prefix: prefix.into(),
            credentials: key("TOPSECRET"),
            ca_pem: None,
            allow_http: true,
        };
        S3::new(&config, HASTE)
    };
    check_store_contract(Arc::new(store("plain", "promises")?)).await?;
    let plain = create(store("plain", "wal")?).await?;
    check_seal(&plain).await?;
    assert_eq!(plain.protection(&[]).await?, None);

    let rule = "<DefaultRetention><Mode>COMPLIANCE</Mode><Days>2</Days></DefaultRetention>";
    let lock = format!(
        "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>{rule}</Rule></ObjectLockConfiguration>"
    );
    ensure!(put(&format!("{endpoint}/locked"), "x-amz-bucket-object-lock-enabled: true", "")?);
    ensure!(put(&format!("{endpoint}/locked?object-lock="), "content-type: text/xml", &lock)?);
    let mut fixture = Fixture::on(tempfile::tempdir()?, Arc::new(store("locked", "a b")?)).await?;
    fixture.put("PG_VERSION", b"15");
    fixture.repository.renew_protection().await?;
    let backup = fixture.back_up().await?;
    let protection = fixture.repository.protection(std::slice::from_ref(&backup)).await?.unwrap();
    let days = (protection.until_unix_ms[&backup.id] / 1000
        - SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs()) as f64
        / 86_400.0;
    assert!(protection.lock.mode == "COMPLIANCE" && (1.9..2.1).contains(&days), "{protection:?}");
    Ok(())
}
