//! The listings of the S3 server.
//!
//! For each page, s3s-fs examines every file, and switches threads for each. With 10,000 objects on a
//! busy machine, that outlasts a request's timeout.

use s3s::{
    S3, S3Error, S3Request, S3Response, S3Result,
    dto::{CommonPrefix, ListObjectsV2Input, ListObjectsV2Output, Object},
    s3_error,
};
use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
};

/// Lists the buckets in a directory.
pub(super) struct Listing(pub PathBuf);

#[async_trait::async_trait]
impl S3 for Listing {
    async fn list_objects_v2(
        &self,
        request: S3Request<ListObjectsV2Input>,
    ) -> S3Result<S3Response<ListObjectsV2Output>> {
        let bucket = self.0.join(&request.input.bucket);
        if !bucket.exists() {
            return Err(s3_error!(NoSuchBucket));
        }
        let listed = tokio::task::spawn_blocking(move || page(&bucket, &request.input)).await;
        let listed = listed.map_err(S3Error::internal_error)?;
        listed.map(S3Response::new).map_err(S3Error::internal_error)
    }
}

fn page(bucket: &Path, input: &ListObjectsV2Input) -> io::Result<ListObjectsV2Output> {
    let prefix = input.prefix.as_deref().unwrap_or_default();
    let after = input.continuation_token.as_deref().max(input.start_after.as_deref());
    // Each entry is a name, and whether it is a common prefix.
    let mut entries = BTreeSet::new();
    visit_keys(bucket, "", prefix, &mut |mut key| {
        let end = input.delimiter.as_deref().and_then(|delimiter| {
            Some(prefix.len() + key[prefix.len()..].find(delimiter)? + delimiter.len())
        });
        key.truncate(end.unwrap_or(key.len()));
        if Some(key.as_str()) > after {
            entries.insert((key, end.is_some()));
        }
    })?;
    let max_keys = usize::try_from(input.max_keys.unwrap_or(1000)).unwrap_or(0);
    let (mut objects, mut prefixes, mut last) = (Vec::new(), Vec::new(), None);
    let is_truncated = entries.len() > max_keys;
    for (name, is_prefix) in entries.into_iter().take(max_keys) {
        last = Some(name.clone());
        if is_prefix {
            prefixes.push(CommonPrefix { prefix: Some(name) });
        } else if let Ok(file) = fs::metadata(bucket.join(&name)) {
            objects.push(Object {
                key: Some(name),
                last_modified: Some(file.modified()?.into()),
                size: i64::try_from(file.len()).ok(),
                ..Object::default()
            });
        }
    }
    Ok(ListObjectsV2Output {
        is_truncated: Some(is_truncated),
        next_continuation_token: last.filter(|_| is_truncated),
        contents: Some(objects),
        common_prefixes: Some(prefixes),
        ..ListObjectsV2Output::default()
    })
}

/// Visits the keys below the directory `above` that begin with `prefix`.
fn visit_keys(
    bucket: &Path,
    above: &str,
    prefix: &str,
    visit: &mut dyn FnMut(String),
) -> io::Result<()> {
    let entries = match fs::read_dir(bucket.join(above)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        let key = format!("{above}{}", entry.file_name().to_string_lossy());
        if entry.file_type()?.is_dir() {
            let below = key + "/";
            if below.starts_with(prefix) || prefix.starts_with(&below) {
                visit_keys(bucket, &below, prefix, visit)?;
            }
        } else if key.starts_with(prefix) {
            visit(key);
        }
    }
    Ok(())
}
