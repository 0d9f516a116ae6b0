//! The configuration of an S3-compatible store.

use super::{Credentials, lock::SignedClient};
use crate::{Error, Result, RetryPolicy};
use object_store::{
    Certificate, ClientOptions,
    aws::{AmazonS3, AmazonS3Builder, Checksum},
    client::{HttpConnector, ReqwestConnector},
};
use std::fmt;

/// A bucket of an S3-compatible store, and a prefix in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct S3Config {
    /// The URL, such as `https://s3.example.org:9000`. None is Amazon S3 in the region.
    pub endpoint: Option<String>,
    /// The region. Many stores accept any.
    pub region: String,
    /// The bucket.
    pub bucket: String,
    /// The prefix of every key. If empty, the repository has the whole bucket.
    pub prefix: String,
    /// The credentials that sign requests.
    pub credentials: Credentials,
    /// CA certificates in PEM format, trusted in addition to the host's.
    pub ca_pem: Option<String>,
    /// Allows an endpoint without TLS. Objects are encrypted in any case, but requests are not.
    pub allow_http: bool,
}

impl S3Config {
    /// The store's name in messages.
    pub(super) fn name(&self) -> String {
        let prefix = self.prefix.trim_matches('/');
        let place = if prefix.is_empty() { String::new() } else { format!("/{prefix}") };
        match &self.endpoint {
            Some(endpoint) => format!("s3://{}{place} at {endpoint}", self.bucket),
            None => format!("s3://{}{place}", self.bucket),
        }
    }

    /// The client of the bucket, and one for the requests that `object_store` does not offer.
    pub(super) fn clients(&self, retry: RetryPolicy) -> Result<(AmazonS3, SignedClient)> {
        let refused = |why: &dyn fmt::Display| {
            Error::Refused(format!("{} cannot be used: {why}", self.name()))
        };
        let is_http = self.endpoint.as_ref().is_some_and(|e| e.starts_with("http://"));
        if is_http && !self.allow_http {
            return Err(refused(&"its endpoint is not encrypted (allow_http = true allows it)"));
        }
        let options = client_options(retry, self.allow_http, self.ca_pem.as_deref())
            .map_err(|e| refused(&e))?;
        let http = ReqwestConnector::default().connect(&options).map_err(|e| refused(&e))?;
        let builder = self.credentials.configure(AmazonS3Builder::new());
        let mut builder = builder
            .map_err(|why| refused(&why))?
            .with_region(&self.region)
            .with_bucket_name(&self.bucket)
            // Verifies uploads. Buckets with Object Lock require it.
            .with_checksum_algorithm(Checksum::SHA256)
            // The library cannot tell a conflict with its own retry from one with another writer,
            // so retries are done here.
            .with_retry(object_store::RetryConfig { max_retries: 0, ..Default::default() })
            .with_client_options(options);
        if let Some(endpoint) = &self.endpoint {
            builder = builder.with_endpoint(endpoint);
        }
        let aws = format!("https://s3.{}.amazonaws.com", self.region);
        let endpoint = self.endpoint.as_deref().unwrap_or(&aws).trim_end_matches('/');
        let (url, region) = (format!("{endpoint}/{}", self.bucket), self.region.clone());
        let client = builder.build().map_err(|e| refused(&e))?;
        let credentials = client.credentials().clone();
        Ok((client, SignedClient { http, url, region, credentials }))
    }
}

pub(super) fn client_options(
    retry: RetryPolicy,
    allow_http: bool,
    ca_pem: Option<&str>,
) -> object_store::Result<ClientOptions> {
    // rustls must be told which of the compiled-in providers to use.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let options = ClientOptions::new()
        .with_connect_timeout(retry.connect)
        // This timeout would apply to all sizes, so each request gets its own instead.
        .with_timeout_disabled()
        .with_allow_http(allow_http);
    let certificates = Certificate::from_pem_bundle(ca_pem.unwrap_or_default().as_bytes())?;
    Ok(certificates.into_iter().fold(options, ClientOptions::with_root_certificate))
}
