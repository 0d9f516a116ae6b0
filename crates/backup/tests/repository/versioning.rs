//! Buckets that keep old versions and delete markers.

use crate::{
    common::s3::{Behaviour, HASTE, Server, UriFilter},
    s3_wal::create,
};
use anyhow::Result;
use sempre_backup::{RetryPolicy, S3, SegmentName, WalWriter};
use sempre_model::{Lsn, Timeline};
use std::{fs, time::Duration};

const SEGMENT: u64 = 1 << 20;

/// Whether a listing passes the markers of timeline 1, which retention has removed, or those of the
/// complete segments of timeline 2.
fn passes_markers(uri: &str) -> bool {
    let uri = uri.replace("%2F", "/");
    let value = |name: &str| uri.split(['?', '&']).find_map(|it| it.strip_prefix(name));
    let after = value("start-after=").unwrap_or_default();
    match value("prefix=here/open-wal/") {
        Some("") => after < "here/open-wal/00000002",
        Some("00000001/") => after < "here/open-wal/00000001/0000000000000017",
        Some("00000002/") => after < "here/open-wal/00000002/0000000000000031",
        _ => false,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bucket_with_versioning_needs_a_lifecycle_rule() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let server = Server::start(dir.path()).await?;
    let store = S3::new(&server.config(), HASTE)?;
    assert_eq!(store.lifecycle_warning(false).await, None);

    let versions = "<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration>";
    let markers =
        "<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>";
    let both = format!("{versions}{markers}");
    let rule = |filter: &str, actions: &str| {
        format!("<Rule><ID>x</ID>{filter}<Status>Enabled</Status>{actions}</Rule>")
    };
    let (own, other) = ("<Filter><Prefix>here/</Prefix></Filter>", "<Prefix>other/</Prefix>");
    let tagged = "<Filter><And><Prefix/><Tag><Key>k</Key><Value>v</Value></Tag></And></Filter>";
    for (rules, is_copy, missing) in [
        (String::new(), true, Some("old versions")),
        (rule(other, &both), true, Some("old versions")),
        (rule(tagged, &both), true, Some("old versions")),
        (rule(own, &both).replace("Enabled", "Disabled"), true, Some("old versions")),
        (rule(own, versions), true, None),
        (rule(own, versions), false, Some("delete markers")),
        (rule("<Filter/>", &both), false, None),
        ([rule(own, versions), rule("<Prefix></Prefix>", markers)].concat(), false, None),
    ] {
        server.behave(Behaviour { lifecycle_rules: Some(rules.clone()), ..Behaviour::default() });
        let warning = store.lifecycle_warning(is_copy).await;
        assert_eq!(warning.is_some(), missing.is_some(), "{rules}: {warning:?}");
        assert!(warning.unwrap_or_default().contains(missing.unwrap_or_default()), "{rules}");
    }
    Ok(())
}

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn fence_avoids_delete_markers_and_a_full_listing_outlasts_them() -> Result<()> {
        let dir = tempfile::tempdir()?;
        let server = Server::start(dir.path()).await?;
        let timeout = Duration::from_secs(3);
        let repository =
            create(S3::new(&server.config(), RetryPolicy { timeout, ..HASTE })?).await?;
        let complete = dir.path().join("bucket/here/wal/00000002");
        fs::create_dir_all(&complete)?;
        (40..50).try_for_each(|number| fs::write(complete.join(format!("{number:016X}")), "x"))?;
        // The history of timeline 3 is lost.
        repository.put_history(Timeline(2), "made up").await?;
        let open = [2, 3].map(|timeline| SegmentName { timeline: Timeline(timeline), number: 50 });
        let mut writers = Vec::new();
        for SegmentName { timeline, number } in open {
            let mut writer =
                WalWriter::new(repository.clone(), timeline, Lsn(number * SEGMENT), SEGMENT)?;
            writer.write(writer.end(), &[7; 100]).await?;
            writer.flush().await?;
            writers.push(writer);
        }
        let expected = repository.list_wal().await?;
        assert_eq!(expected.open, open.into());

        let filter: UriFilter = passes_markers;
        let slow_listings = Some((timeout + Duration::from_secs(1), filter));
        server.behave(Behaviour { slow_listings, ..Behaviour::default() });
        server.take_log();
        repository.seal_partials().await?;
        let slow = server.take_log().iter().filter(|request| passes_markers(&request.uri)).count();
        assert_eq!(slow, 1, "only the abandoned listing passes the markers");
        for writer in &mut writers {
            writer.write(writer.end(), &[7; 100]).await?;
            assert!(writer.flush().await.is_err(), "the segment is sealed");
        }
        for from in [u64::MAX, 0] {
            let list = repository.list_wal_from(from).await?;
            assert_eq!((&list.whole, &list.open), (&expected.whole, &expected.open), "from {from}");
        }

        // A copy has stored the complete segment, but has not advanced its marker yet.
        fs::write(complete.join(format!("{:016X}", 50)), "x")?;
        fs::write(dir.path().join("bucket/here/history/copied.2.50.1"), "x")?;
        assert_eq!(repository.list_wal_ends().await?.open, expected.open);
        Ok(())
    }
}
