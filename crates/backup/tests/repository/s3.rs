//! The S3 store against a real server: the store contract, and behaviour when the server fails.

use crate::common::{
    Fixture,
    promises::check_store_contract,
    proxy::Proxy,
    s3::{Fault, HASTE, Server, key},
};
use anyhow::Result;
use bytes::Bytes;
use sempre_backup::{Error, RetryPolicy, S3, S3Config, Store};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// For a server that is silent on purpose.
const SHORT_TIMEOUT: RetryPolicy = RetryPolicy { timeout: Duration::from_millis(500), ..HASTE };

async fn s3() -> Result<(tempfile::TempDir, Server, S3)> {
    let dir = tempfile::tempdir()?;
    let server = Server::start(dir.path()).await?;
    let store = S3::new(&server.config(), HASTE)?;
    Ok((dir, server, store))
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

#[tokio::test(flavor = "multi_thread")]
async fn s3_meets_the_store_contract() -> Result<()> {
    let (_dir, _server, store) = s3().await?;
    check_store_contract(Arc::new(store)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_operation_is_retried_a_limited_number_of_times() -> Result<()> {
    let (_dir, server, store) = s3().await?;
    let impatient = S3::new(&server.config(), SHORT_TIMEOUT)?;
    store.put_new("there", bytes("x")).await?;
    for fault in [Fault::Busy, Fault::DoneBusy, Fault::Code(429), Fault::DoneSilent] {
        let store = if matches!(fault, Fault::DoneSilent) { &impatient } else { &store };
        let key = format!("{fault:?}").replace(['(', ')'], "-");
        // A put whose answer was lost finds what it wrote.
        server.faults([fault]);
        store.put_new(&key, bytes("mine")).await?;
        server.faults([fault]);
        assert_eq!(store.get(&key).await?, bytes("mine"));
        server.faults([fault]);
        assert_eq!(store.get_range(&key, 1..3).await?, bytes("in"));
        server.faults([fault]);
        assert_eq!(store.list("").await?.iter().filter(|l| l.key == key).count(), 1);
        // It does not mistake another writer's object for its own.
        server.faults([fault]);
        let error = store.put_new("there", bytes("mine")).await.unwrap_err();
        assert!(matches!(error, Error::Exists { .. }), "{error}");
        server.faults([fault]);
        store.delete(&key).await?;
    }
    // A conflict with a writer that then wrote nothing.
    server.faults([Fault::Code(409)]);
    store.put_new("conflict", bytes("x")).await?;

    server.always(Some(Fault::Busy));
    let before = server.requests();
    let error = store.put_new("never", bytes("x")).await.unwrap_err().to_string();
    assert!(error.contains("write never") && error.contains("503"), "{error}");
    assert!(!error.contains("TOPSECRET"));
    assert_eq!(server.requests() - before, HASTE.tries as usize);
    // A denied request is not retried.
    server.always(Some(Fault::Code(403)));
    let before = server.requests();
    assert!(matches!(store.get("there").await, Err(Error::Store { .. })));
    assert!(matches!(store.put_new("new", bytes("x")).await, Err(Error::Store { .. })));
    assert_eq!(server.requests() - before, 2);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn listing_that_is_not_found_is_an_outage_and_no_damage() -> Result<()> {
    let (_dir, server, store) = s3().await?;
    server.always(Some(Fault::Named(404, "NoSuchBucket")));
    let before = server.requests();
    let error = store.list("wal/").await.unwrap_err();
    assert!(matches!(error, Error::Store { .. }) && !error.is_damage(), "{error}");
    assert_eq!(server.requests() - before, HASTE.tries as usize);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn unresponsive_store_times_out() -> Result<()> {
    let (_dir, server, _) = s3().await?;
    let store = S3::new(&server.config(), SHORT_TIMEOUT)?;
    server.always(Some(Fault::DoneSilent));
    let begun = Instant::now();
    let error = store.get("x").await.unwrap_err();
    assert!(matches!(error, Error::Store { .. }), "{error}");
    assert!(server.requests() <= SHORT_TIMEOUT.tries as usize, "{}", server.requests());
    assert!(begun.elapsed() < HASTE.timeout, "{:?}", begun.elapsed());
    let gone = S3Config { endpoint: Some("http://127.0.0.1:1".to_owned()), ..server.config() };
    let error = S3::new(&gone, HASTE)?.get("x").await.unwrap_err().to_string();
    assert!(error.contains("refused"), "{error}");
    Ok(())
}

/// A large transfer may take longer than the response timeout.
#[tokio::test(flavor = "multi_thread")]
async fn large_transfer_succeeds_on_a_slow_link() -> Result<()> {
    let (_dir, server, _) = s3().await?;
    let proxy = Proxy::start().await?;
    let endpoint = server.config().endpoint.unwrap_or_default();
    proxy.leads_to(endpoint.trim_start_matches("http://").parse()?);
    let endpoint = Some(format!("http://127.0.0.1:{}", proxy.port()));
    let store = S3::new(&S3Config { endpoint, ..server.config() }, SHORT_TIMEOUT)?;
    // 64 chunks take at least 0.64 s.
    proxy.slow(10);
    let content = Bytes::from(vec![7; 1 << 20]);
    store.put_new("large", content.clone()).await?;
    assert!(store.get("large").await? == content);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn tls_trusts_only_the_configured_ca() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let server = Server::start_tls(dir.path()).await?;
    check_store_contract(Arc::new(S3::new(&server.config(), HASTE)?)).await?;
    let stranger = S3Config { ca_pem: None, ..server.config() };
    let error = S3::new(&stranger, HASTE)?.get("x").await.unwrap_err();
    assert!(matches!(error, Error::Store { .. }), "{error}");
    let plain = S3Config { endpoint: Some("http://127.0.0.1:1".to_owned()), ..stranger };
    let error = S3::new(&plain, HASTE).unwrap_err().to_string();
    assert!(error.contains("allow_http"), "{error}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_credentials_are_reported_but_not_printed() -> Result<()> {
    let (_dir, server, _) = s3().await?;
    let wrong = S3Config { credentials: key("GUESSED"), ..server.config() };
    let error = S3::new(&wrong, HASTE)?.list("").await.unwrap_err().to_string();
    assert!(error.contains("s3://bucket/here") && !error.contains("GUESSED"), "{error}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_without_conditional_writes_is_refused() -> Result<()> {
    let (_dir, _server, store) = s3().await?;
    store.probe().await?;
    assert!(store.list("").await?.is_empty());
    let dir = tempfile::tempdir()?;
    let server = Server::start_careless(dir.path()).await?;
    let store = S3::new(&server.config(), HASTE)?;
    let error = store.probe().await.unwrap_err().to_string();
    assert!(error.contains("If-None-Match"), "{error}");
    assert!(store.list("").await?.is_empty());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn probe_explains_the_refusals_of_alibaba_oss_and_tencent_cos() -> Result<()> {
    let (_dir, server, store) = s3().await?;
    for code in ["SecondLevelDomainForbidden", "PathStyleDomainForbidden"] {
        server.faults([Fault::Named(403, code)]);
        let error = store.probe().await.unwrap_err();
        // After `Refused`, the store would be accepted for a copy.
        assert!(matches!(&error, Error::Store { why, .. } if why.contains("host name")), "{error}");
    }
    server.faults([Fault::Named(400, "NotImplemented")]);
    let error = store.probe().await.unwrap_err();
    assert!(matches!(&error, Error::Refused(why) if why.contains("--copy-of")), "{error}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_part_is_detected() -> Result<()> {
    let (_dir, _server, store) = s3().await?;
    let mut growing = store.append_new("wal/x").await?;
    for piece in ["one", "two", "three"] {
        growing.append(bytes(piece)).await?;
    }
    store.delete("wal/x/part.00000002").await?;
    let error = store.get_appended("wal/x").await.unwrap_err().to_string();
    assert!(error.contains("part 2 is missing"), "{error}");
    Ok(())
}

/// Two repositories in one bucket do not see each other.
#[tokio::test(flavor = "multi_thread")]
async fn prefixes_isolate_repositories() -> Result<()> {
    let (dir, server, _store) = s3().await?;
    let other = S3Config { prefix: "here-too".to_owned(), ..server.config() };
    let other = S3::new(&other, HASTE)?;
    other.put_new("x", bytes("theirs")).await?;
    let store = Arc::new(S3::new(&server.config(), HASTE)?);
    let mut fixture = Fixture::on(dir, store).await?;
    fixture.put("PG_VERSION", b"15");
    fixture.back_up().await?;
    assert_eq!(other.list("").await?.len(), 1);
    assert!(!fixture.keys("").await?.contains(&"x".to_owned()));
    Ok(())
}

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn long_listing_is_complete() -> Result<()> {
        let (_dir, server, store) = s3().await?;
        for first in (0..1100).step_by(50) {
            let puts = (first..first + 50).map(|n| {
                let store = store.clone();
                tokio::spawn(
                    async move { store.put_new(&format!("many/{n:08}"), bytes("x")).await },
                )
            });
            for put in puts.collect::<Vec<_>>() {
                put.await??;
            }
        }
        let before = server.requests();
        let listed = store.list("many/").await?;
        assert_eq!((listed.len(), server.requests() - before), (1100, 2), "two pages");
        assert!(listed.is_sorted_by(|a, b| a.key < b.key));
        Ok(())
    }
}
