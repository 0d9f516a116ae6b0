//! Repository locations and credentials.

use crate::ids::MemberId;
use serde::{Deserialize, Serialize};
use std::{fmt, path::PathBuf};

/// The storage location of a repository.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum StoreAt {
    /// A directory that has the same path on every member that can access it.
    #[schema(value_type = String)]
    Folder(PathBuf),
    /// A bucket of an S3-compatible store, or of the service that it names.
    S3(Box<Bucket>),
    /// A directory on one member, which serves it to the others.
    Member(OnMember),
    /// A directory on an SFTP server.
    Sftp(Box<SftpLocation>),
    /// This machine's directory on a repository server outside the cluster.
    Server(Box<ServerLocation>),
}

impl StoreAt {
    /// Whether the store is known to lack conditional writes.
    pub fn is_unconditional(&self) -> bool {
        matches!(self, Self::S3(bucket) if bucket.unconditional)
    }
}

/// A directory on an SFTP server, with its credentials.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SftpLocation {
    /// The user.
    pub user: String,
    /// The host name or address.
    pub host: String,
    /// The port.
    pub port: u16,
    /// The absolute path of the directory.
    pub path: String,
    /// The server's public keys, each as its type and its Base64 text.
    pub host_keys: Vec<String>,
    /// The user's private key. Never shown.
    pub private_key: BackupKey,
}

/// The directory of one machine on a repository server, with its credentials.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ServerLocation {
    /// The server and the directory.
    pub on: OnMember,
    /// The server's addresses.
    pub hosts: Vec<String>,
    /// Its peer port.
    pub port: u16,
    /// The fingerprint of its CA.
    pub ca_fingerprint: String,
    /// The machine's secret. Never shown.
    pub secret: BackupKey,
}

/// An object store with a protocol other than S3.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum BucketService {
    /// Azure Blob Storage. The key ID is the account, and the secret is its key.
    Azure,
    /// Google Cloud Storage. The secret is the JSON key of a service account.
    Gcs,
}

/// A directory that a member serves.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct OnMember {
    /// The member that serves the directory.
    pub member: MemberId,
    /// The path on that member.
    #[schema(value_type = String)]
    pub folder: PathBuf,
}

/// A location in an S3-compatible store, with its credentials.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Bucket {
    /// The endpoint, such as `https://s3.example.org:9000`. If absent, the AWS endpoint of the
    /// region.
    pub endpoint: Option<String>,
    /// The region. Many stores accept any value.
    pub region: Option<String>,
    /// The bucket.
    pub bucket: String,
    /// The prefix of every object key. If empty, the repository uses the whole bucket.
    #[serde(default)]
    pub prefix: String,
    /// The access key ID. It is empty if there is a provider.
    #[serde(default)]
    pub access_key_id: String,
    /// The secret access key. Never shown.
    #[serde(default)]
    pub secret_access_key: BackupKey,
    /// The session token of a temporary key. Never shown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session_token: Option<BackupKey>,
    /// Where each member gets its credentials, if the cluster does not store a key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub provider: Option<CredentialProvider>,
    /// CA certificates to trust in addition to the system's, PEM.
    pub ca_pem: Option<String>,
    /// Allow an endpoint without TLS. The stored objects are encrypted in any case.
    #[serde(default)]
    pub allow_http: bool,
    /// The service, unless it is S3-compatible.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<BucketService>,
    /// The store has no conditional writes, so it can hold only a copy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unconditional: bool,
}

/// A source of S3 credentials on a member's machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum CredentialProvider {
    /// The `AWS_*` variables, or else a web identity, container or instance role.
    Environment,
    /// This profile of the shared credentials file.
    Profile(String),
}

impl fmt::Display for StoreAt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StoreAt::Folder(path) => write!(f, "{}", path.display()),
            StoreAt::Member(at) => write!(f, "{}:{}", at.member, at.folder.display()),
            StoreAt::Sftp(at) => write!(f, "sftp://{}@{}:{}{}", at.user, at.host, at.port, at.path),
            StoreAt::Server(at) => write!(f, "{}:{}", at.on.member, at.on.folder.display()),
            StoreAt::S3(at) => {
                let scheme = if at.service == Some(BucketService::Gcs) { "gs:/" } else { "s3:/" };
                let endpoint = at.endpoint.as_deref().unwrap_or(scheme);
                write!(f, "{endpoint}/{}", at.bucket)?;
                if at.prefix.is_empty() { Ok(()) } else { write!(f, "/{}", at.prefix) }
            }
        }
    }
}

/// A secret, such as the encryption key of a repository. It is never displayed.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(transparent)]
pub struct BackupKey(pub String);

impl fmt::Debug for BackupKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BackupKey(..)")
    }
}
