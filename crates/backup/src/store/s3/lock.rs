//! Reads the Object Lock settings of a bucket and of its objects.

use super::S3;
use crate::{Listed, Result, Store};
use bytes::Bytes;
use http::StatusCode;
use object_store::{
    ObjectStoreExt,
    aws::AwsAuthorizer,
    client::{HttpClient, HttpRequestBody},
};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, de::DeserializeOwned};

/// The characters that a signed request escapes in its path.
static ESCAPED: AsciiSet =
    NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'.').remove(b'_').remove(b'~');

const DAY_MS: u64 = 24 * 3600 * 1000;

/// Sends requests that `object_store` has no method for.
pub(super) struct SignedClient {
    pub http: HttpClient,
    /// The URL of the bucket.
    pub url: String,
    pub region: String,
    pub credentials: object_store::aws::AwsCredentialProvider,
}

/// The default retention of a bucket with Object Lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectLock {
    /// `COMPLIANCE` or `GOVERNANCE`.
    pub mode: String,
    /// How long a new object is protected, ms.
    pub retention_ms: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Configuration {
    rule: Option<Rule>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Rule {
    default_retention: Option<DefaultRetention>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DefaultRetention {
    mode: String,
    days: Option<u32>,
    years: Option<u16>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Retention {
    retain_until_date: Option<String>,
}

/// The answer to a request for a setting.
pub(super) enum Setting<T> {
    Set(T),
    NotSet,
    /// The store does not support the request, or the key may not make it.
    Unknown,
}

impl S3 {
    /// The bucket's default retention. None if it has none, or if the key may not read it.
    pub async fn object_lock(&self) -> Result<Option<ObjectLock>> {
        let Setting::Set(Configuration { rule }) = self.setting("", "object-lock").await? else {
            return Ok(None);
        };
        Ok(rule.and_then(|rule| rule.default_retention).map(|retention| {
            let years = u64::from(retention.years.unwrap_or(0));
            let days = u64::from(retention.days.unwrap_or(0)) + 365 * years;
            ObjectLock { mode: retention.mode, retention_ms: days * DAY_MS }
        }))
    }

    /// The end of an object's retention, ms since 1970, or 0 if it has none. None if the key may not
    /// read it.
    pub(crate) async fn retained_until(&self, key: &str) -> Result<Option<u64>> {
        let date = match self.setting(&format!("{}{key}", self.prefix), "retention").await? {
            Setting::Set(Retention { retain_until_date: Some(date) }) => date,
            Setting::Set(_) | Setting::NotSet => return Ok(Some(0)),
            Setting::Unknown => return Ok(None),
        };
        let date = date.parse::<jiff::Timestamp>().ok();
        Ok(date.and_then(|date| u64::try_from(date.as_second() * 1000).ok()))
    }

    /// The size and time of one object.
    pub(crate) async fn head(&self, key: &str) -> Result<Listed> {
        let head = || async { self.in_time(0, self.client.head(&self.path(key)?)).await };
        let meta = self.retrying("read", key, head).await?;
        let written_unix_ms = u64::try_from(meta.last_modified.timestamp_millis()).unwrap_or(0);
        Ok(Listed { key: key.to_owned(), bytes: meta.size, written_unix_ms })
    }

    /// Writes an object again. Its new version gets a full retention period.
    pub(crate) async fn rewrite(&self, key: &str) -> Result<()> {
        let bytes = self.get(key).await?;
        let put = || async {
            let path = self.path(key)?;
            self.in_time(bytes.len(), self.client.put(&path, bytes.clone().into())).await.map(drop)
        };
        self.retrying("write", key, put).await
    }

    pub(super) async fn setting<T: DeserializeOwned>(
        &self,
        path: &str,
        name: &str,
    ) -> Result<Setting<T>> {
        let request = || self.in_time(0, self.signed_get(path, name));
        let (status, body) = self.retrying("read a setting of", path, request).await?;
        let text = String::from_utf8_lossy(&body);
        Ok(match status {
            StatusCode::OK => quick_xml::de::from_str(&text).map_or(Setting::Unknown, Setting::Set),
            StatusCode::NOT_FOUND => Setting::NotSet,
            _ => Setting::Unknown,
        })
    }

    async fn signed_get(&self, path: &str, query: &str) -> super::Tried<(StatusCode, Bytes)> {
        let failed = |source| object_store::Error::Generic { store: "S3", source };
        let path = utf8_percent_encode(path, &ESCAPED).to_string();
        let Some(SignedClient { http, url, region, credentials }) = self.signed.as_deref() else {
            return Ok((StatusCode::NOT_IMPLEMENTED, Bytes::new()));
        };
        let slash = if path.is_empty() { "" } else { "/" };
        let request = http::Request::get(format!("{url}{slash}{path}?{query}"));
        let mut request = request.body(HttpRequestBody::empty()).map_err(|e| failed(e.into()))?;
        let credential = credentials.get_credential().await?;
        AwsAuthorizer::new(&credential, "s3", region).try_authorize(&mut request, None)?;
        let response = http.execute(request).await.map_err(|e| failed(e.into()))?;
        let status = response.status();
        if status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED {
            return Err(failed(format!("the store answered {status}").into()));
        }
        Ok((status, response.into_body().bytes().await.map_err(|e| failed(e.into()))?))
    }
}
