//! The HTTP request of a notification. No message contains more of a URL than its host.

use reqwest::{Client, header::CONTENT_TYPE, redirect::Policy};
use sempre_api::{
    Snapshot,
    webhook::{Origin, body},
};
use sempre_model::webhook::{Subject, Url};
use std::time::Duration;

/// The time limit of one request.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum length of a URL.
const URL_MAX: usize = 2_048;

/// Validates a URL, and returns its scheme, host and port.
pub fn site(url: &Url) -> Result<String, String> {
    if url.0.len() > URL_MAX || url.0.contains(char::is_whitespace) {
        return Err(format!("the URL contains white space or is longer than {URL_MAX} bytes"));
    }
    match reqwest::Url::parse(&url.0) {
        Ok(url) if matches!(url.scheme(), "http" | "https") => {
            Ok(url.origin().ascii_serialization())
        }
        Err(error) if url.0.contains("://") => Err(format!("the URL is not valid: {error}")),
        _ => Err("the URL does not begin with http:// or https://".into()),
    }
}

/// Posts one notification. `id` identifies it within the cluster.
pub async fn post(
    url: &Url,
    snapshot: &Snapshot,
    (id, at_unix_ms): (&str, u64),
    subject: &Subject,
) -> Result<(), String> {
    let site = site(url)?;
    let cluster_id = snapshot.record.cluster.as_ref().map_or("", |cluster| &cluster.id);
    let (id, cluster) = (format!("{cluster_id}-{id}"), snapshot.cluster_name());
    let body = body(&Origin { id, cluster, sender: &snapshot.me, at_unix_ms }, subject);
    let failed = |error: reqwest::Error| {
        let error = anyhow::Error::new(error.without_url());
        format!("the request from {} to {site} failed: {}", snapshot.me, error.root_cause())
    };
    let request = client(site.starts_with("https")).map_err(failed)?.post(&url.0);
    let request = request.header(CONTENT_TYPE, "application/json").body(body.to_string());
    match request.send().await.map_err(failed)?.status() {
        status if status.is_success() => Ok(()),
        status => Err(format!("{site} responded with {status}")),
    }
}

fn client(uses_tls: bool) -> reqwest::Result<Client> {
    let _ = rustls::crypto::ring::default_provider().install_default();
    // A redirect would turn the request into a GET, which reports success and delivers nothing.
    let builder = Client::builder().timeout(TIMEOUT).redirect(Policy::none());
    let builder = builder.user_agent(concat!("sempre/", env!("CARGO_PKG_VERSION")));
    // Plain HTTP also works on a machine without CA certificates.
    let builder = if uses_tls { builder } else { builder.tls_certs_only([]) };
    sempre_fs_util::run_blocking(|| builder.build())
}
