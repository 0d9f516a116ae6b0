//! The options that name Azure, Google Cloud, an SFTP server or a repository server.

use crate::{
    arguments::{BucketOptions, CredentialOptions},
    terminal::fail::{Fail, read_option_file, unusable_file},
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use sempre_model::{
    backup::{BackupKey, Bucket, BucketService, ServerLocation, SftpLocation, StoreAt},
    host_port,
};
use std::path::Path;

const TOKEN_PREFIX: &str = "sempre-server-1:";

/// Reads the file of a required option.
fn read<T>(
    option: &str,
    file: Option<&Path>,
    content: &str,
    parse: impl FnOnce(&str) -> Option<T>,
) -> Result<T, Fail> {
    let next = format!("Name a file with {content}.");
    let file = file.ok_or_else(|| {
        Fail::usage("the command line cannot be used", format!("{option} is missing"), &next)
    })?;
    let text = read_option_file(option, file, &next)?.replace("\r\n", "\n").replace('\r', "\n");
    parse(text.trim()).ok_or_else(|| unusable_file(option, file, &"it has another content", &next))
}

/// The token with which a machine finds and opens its directory on a repository server.
pub fn server_token(at: &ServerLocation) -> String {
    format!("{TOKEN_PREFIX}{}", URL_SAFE_NO_PAD.encode(serde_json::json!(at).to_string()))
}

/// Reads such a token.
pub fn read_server_token(file: &Path) -> Result<StoreAt, Fail> {
    read("--server-token", Some(file), "the output of `sempre backup machines add NAME`", |text| {
        serde_json::from_slice(&URL_SAFE_NO_PAD.decode(text.strip_prefix(TOKEN_PREFIX)?).ok()?)
            .ok()
            .map(StoreAt::Server)
    })
}

fn sftp(text: &str) -> Option<SftpLocation> {
    let text = text.strip_prefix("sftp://").unwrap_or(text);
    let (server, path) = text.split_at(text.find('/')?);
    let (user, address) = server.trim_end_matches(':').rsplit_once('@')?;
    let (host, port) = host_port::split(address, Some(22))?;
    let (user, host) = (user.to_owned(), host.to_owned());
    let is_word =
        |it: &str| !it.is_empty() && !it.starts_with('-') && !it.contains(char::is_whitespace);
    (is_word(&user) && is_word(&host)).then_some(SftpLocation {
        user,
        host,
        port,
        path: path.into(),
        ..SftpLocation::default()
    })
}

/// The keys in a `.pub` file, or in the output of `ssh-keyscan`.
fn host_keys(text: &str) -> Option<Vec<String>> {
    let lines = text.lines().filter(|line| !line.trim_start().starts_with(['#', '@']));
    let keys = Vec::from_iter(lines.filter_map(|line| {
        Some(
            Vec::from_iter(line.split_whitespace())
                .windows(2)
                .find(|pair| pair[1].starts_with("AAAA"))?
                .join(" "),
        )
    }));
    (!keys.is_empty()).then_some(keys)
}

fn azure(text: &str, bucket: &mut Bucket) -> Option<()> {
    let value = |name: &str| {
        text.split([';', '\n', '"'])
            .filter_map(|it| it.trim().split_once('='))
            .find(|(key, _)| key.eq_ignore_ascii_case(name))
            .map(|(_, value)| value)
    };
    let (account, suffix) =
        (value("AccountName")?, value("EndpointSuffix").unwrap_or("core.windows.net"));
    (bucket.access_key_id, bucket.secret_access_key) =
        (account.into(), BackupKey(value("AccountKey")?.into()));
    bucket.endpoint =
        Some(value("BlobEndpoint").map_or(format!("https://{account}.blob.{suffix}"), |it| {
            it.trim_end_matches('/').into()
        }));
    Some(())
}

fn gcs(text: &str, bucket: &mut Bucket) -> Option<()> {
    let key = serde_json::from_str(text)
        .ok()
        .filter(|it: &serde_json::Value| it["private_key"].is_string())?;
    (bucket.endpoint, bucket.secret_access_key) =
        (key["gcs_base_url"].as_str().map(Into::into), BackupKey(key.to_string()));
    Some(())
}

/// Reads the key of a service account. Many organizations forbid such keys, so an error names the remedy.
fn read_gcs_key(file: Option<&Path>, bucket: &mut Bucket) -> Result<(), Fail> {
    let next = "Name a file with the JSON key of a service account. sempre cannot use an attached service \
         account, workload identity federation or the credentials of a user. If your organization \
         forbids new keys, have its administrator exempt one project from the constraint \
         iam.disableServiceAccountKeyCreation, or use another store.";
    read("--gcs-credentials", file, "the JSON key of a service account", |text| gcs(text, bucket))
        .map_err(|fail| fail.next(next))
}

impl BucketOptions {
    /// Whether the options name a store.
    pub fn is_given(&self) -> bool {
        [&self.s3, &self.azure, &self.gcs, &self.sftp].iter().any(|it| it.is_some())
            || self.server_token.is_some()
    }

    /// The store, if the options name one other than S3.
    pub fn read_other(&self) -> Result<Option<StoreAt>, Fail> {
        let service = self
            .azure
            .as_deref()
            .zip(Some(BucketService::Azure))
            .or(self.gcs.as_deref().zip(Some(BucketService::Gcs)));
        let mut store = match (service, &self.sftp) {
            (Some((place, service)), _) => {
                let place = place.trim_start_matches("gs://");
                let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
                StoreAt::S3(Box::new(Bucket {
                    bucket: bucket.into(),
                    prefix: prefix.trim_matches('/').into(),
                    service: Some(service),
                    ..Bucket::default()
                }))
            }
            (_, Some(text)) => StoreAt::Sftp(Box::new(sftp(text).ok_or_else(|| {
                Fail::usage(
                    "--sftp cannot be used",
                    "it is not USER@HOST[:PORT]/PATH",
                    "Give an absolute path.",
                )
            })?)),
            _ => return self.server_token.as_deref().map(read_server_token).transpose(),
        };
        self.credentials.apply_to(&mut store)?;
        Ok(Some(store))
    }
}

impl CredentialOptions {
    /// Replaces the credentials of a store.
    pub fn apply_to(&self, store: &mut StoreAt) -> Result<(), Fail> {
        if let StoreAt::S3(bucket) = store {
            match bucket.service {
                None => return self.apply(bucket),
                Some(BucketService::Azure) => read(
                    "--azure-credentials",
                    self.azure_credentials.as_deref(),
                    "a connection string that has AccountName and AccountKey",
                    |text| azure(text, bucket),
                )?,
                Some(BucketService::Gcs) => read_gcs_key(self.gcs_credentials.as_deref(), bucket)?,
            }
            bucket.allow_http = bucket.endpoint.iter().any(|url| url.starts_with("http://"));
        }
        let StoreAt::Sftp(at) = store else { return Ok(()) };
        if self.sftp_host_key.is_some() || at.host_keys.is_empty() {
            at.host_keys = read(
                "--sftp-host-key",
                self.sftp_host_key.as_deref(),
                "the server's public host key",
                host_keys,
            )?;
        }
        if self.sftp_key.is_some() || at.private_key.0.is_empty() {
            at.private_key =
                read("--sftp-key", self.sftp_key.as_deref(), "a private SSH key", |text| {
                    text.contains("PRIVATE KEY").then(|| BackupKey(text.into()))
                })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_token_of_release_0_3_0_keeps_every_field() {
        let file = sempre_test_support::released::fixture("ce985631", "machine-token");
        let Ok(StoreAt::Server(at)) = read_server_token(&file) else { panic!("not a token") };
        assert_eq!(server_token(&at), std::fs::read_to_string(file).unwrap().trim());
    }
}
