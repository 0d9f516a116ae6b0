//! Command-line options that locate a backup repository.

use clap::Args;
use std::path::PathBuf;

/// The location of a repository that is opened without the cluster.
#[derive(Debug, Default, Args)]
#[command(next_help_heading = "Repository location")]
pub struct Location {
    /// Directory of the repository; requires --key-file
    #[arg(long = "dir", visible_alias = "folder", value_name = "DIR")]
    #[arg(requires = "key_file", conflicts_with = "remote")]
    pub folder: Option<PathBuf>,
    /// File with the key that `sempre backup key` printed
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// File with the location and key of the repository, as printed by `sempre --json backup key`
    #[arg(long = "repository-file", visible_alias = "place", value_name = "FILE")]
    #[arg(conflicts_with_all = ["folder", "remote", "key_file"])]
    pub place: Option<PathBuf>,
    #[command(flatten)]
    pub bucket: BucketOptions,
}

/// A store on the network.
#[derive(Debug, Default, Args)]
pub struct BucketOptions {
    /// Bucket and optional prefix of the repository in an S3-compatible store
    #[arg(long, value_name = "BUCKET[/PREFIX]", group = "remote")]
    pub s3: Option<String>,
    /// URL of the store, such as `https://s3.example.org:9000` [default: Amazon S3]
    #[arg(long, value_name = "URL", requires = "s3")]
    pub s3_endpoint: Option<String>,
    /// Region of the bucket
    #[arg(long, value_name = "REGION", requires = "s3")]
    pub s3_region: Option<String>,
    /// CA certificate (PEM) of the store, if the system does not trust it
    #[arg(long, value_name = "FILE", requires = "s3")]
    pub s3_ca: Option<PathBuf>,
    /// Container and optional prefix in Azure Blob Storage
    #[arg(long, value_name = "CONTAINER[/PREFIX]", group = "remote")]
    pub azure: Option<String>,
    /// Bucket and optional prefix in Google Cloud Storage
    #[arg(long, value_name = "BUCKET[/PREFIX]", group = "remote")]
    pub gcs: Option<String>,
    /// Directory on an SFTP server
    #[arg(long, value_name = "USER@HOST[:PORT]/PATH", group = "remote")]
    pub sftp: Option<String>,
    /// File with the token that `sempre backup machines add NAME` printed on a repository server
    #[arg(long, value_name = "FILE", group = "remote")]
    pub server_token: Option<PathBuf>,
    #[command(flatten)]
    pub credentials: CredentialOptions,
}

/// The source of a store's credentials.
#[derive(Debug, Default, Args)]
pub struct CredentialOptions {
    /// File with `aws_access_key_id`, `aws_secret_access_key` and optionally `aws_session_token`.
    /// The cluster stores these credentials
    #[arg(long, value_name = "FILE")]
    pub s3_credentials: Option<PathBuf>,
    /// Profile to use from --s3-credentials. Without that option, each member reads the profile
    /// from its own `~/.aws/credentials`
    #[arg(long, value_name = "NAME")]
    pub s3_profile: Option<String>,
    /// Each member uses its own `AWS_*` variables, or its web identity, container or instance role
    #[arg(long, conflicts_with_all = ["s3_credentials", "s3_profile"])]
    pub s3_environment: bool,
    /// File with the connection string of the storage account. The cluster stores its key
    #[arg(long, value_name = "FILE")]
    pub azure_credentials: Option<PathBuf>,
    /// File with the JSON key of a service account. The cluster stores it
    #[arg(long, value_name = "FILE")]
    pub gcs_credentials: Option<PathBuf>,
    /// File with a private SSH key that has no passphrase. The cluster stores it
    #[arg(long, value_name = "FILE")]
    pub sftp_key: Option<PathBuf>,
    /// File with the server's public host key, such as its `ssh_host_ed25519_key.pub`
    #[arg(long, value_name = "FILE")]
    pub sftp_host_key: Option<PathBuf>,
}
