//! The sources of S3 credentials.

use async_trait::async_trait;
use object_store::{
    CredentialProvider,
    aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, AwsCredential},
};
use std::{collections::BTreeMap, fmt, path::PathBuf, sync::Arc};

/// The variables that select credentials. Others, such as `AWS_ENDPOINT_URL`, could lead a member to
/// another store than the cluster's, and are ignored.
const VARIABLES: [(&str, Key); 11] = [
    ("AWS_ACCESS_KEY_ID", Key::AccessKeyId),
    ("AWS_SECRET_ACCESS_KEY", Key::SecretAccessKey),
    ("AWS_SESSION_TOKEN", Key::Token),
    ("AWS_WEB_IDENTITY_TOKEN_FILE", Key::WebIdentityTokenFile),
    ("AWS_ROLE_ARN", Key::RoleArn),
    ("AWS_ROLE_SESSION_NAME", Key::RoleSessionName),
    ("AWS_ENDPOINT_URL_STS", Key::StsEndpoint),
    ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", Key::ContainerCredentialsRelativeUri),
    ("AWS_CONTAINER_CREDENTIALS_FULL_URI", Key::ContainerCredentialsFullUri),
    ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", Key::ContainerAuthorizationTokenFile),
    ("AWS_EC2_METADATA_SERVICE_ENDPOINT", Key::MetadataEndpoint),
];

/// An access key.
#[derive(Clone, PartialEq, Eq)]
pub struct StaticKey {
    /// The access key ID.
    pub id: String,
    /// The secret access key.
    pub secret: String,
    /// The session token of a temporary key.
    pub token: Option<String>,
}

impl StaticKey {
    /// Reads a credentials file in the format of the AWS tools. Without a profile name, it reads the
    /// profile `default`, or else the first key.
    pub fn parse(text: &str, profile: Option<&str>) -> Result<Self, String> {
        let mut section = "";
        let mut lines = Vec::new();
        for line in text.lines().map(str::trim) {
            if let Some((name, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
                section = name.strip_prefix("profile ").unwrap_or(name).trim();
            } else if let Some((name, value)) = line.split_once('=') {
                lines.push((section, name.trim().to_ascii_lowercase(), value.trim()));
            }
        }
        lines.retain(|(_, name, value)| name.starts_with("aws_") && !value.is_empty());
        let has = |wanted: &str| lines.iter().any(|(section, ..)| *section == wanted);
        let section = match profile {
            Some(name) if !has(name) => return Err(format!("it has no key in profile `{name}`")),
            Some(name) => name,
            None if has("default") => "default",
            None => lines.first().map_or("", |(section, ..)| section),
        };
        let value = |wanted: &str| {
            let found = lines.iter().find(|(of, name, _)| *of == section && name == wanted);
            match found {
                Some((.., value)) if !value.bytes().all(|byte| byte.is_ascii_graphic()) => {
                    Err(format!("the value of `{wanted}` has a space or a special character"))
                }
                found => Ok(found.map(|(.., value)| (*value).to_owned())),
            }
        };
        let needed = |name| value(name)?.ok_or_else(|| format!("it has no line `{name} = ...`"));
        Ok(Self {
            id: needed("aws_access_key_id")?,
            secret: needed("aws_secret_access_key")?,
            token: value("aws_session_token")?,
        })
    }
}

/// The credentials that sign requests.
#[derive(Clone, PartialEq, Eq)]
pub enum Credentials {
    /// A fixed key.
    Key(StaticKey),
    /// A profile of a credentials file. The file is read for each request, so it can be replaced.
    Profile {
        /// The file.
        file: PathBuf,
        /// The profile.
        name: String,
    },
    /// The key or role that these environment variables name, or else the instance role.
    Environment(BTreeMap<String, String>),
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Key(key) => write!(f, "Key({})", key.id),
            Self::Profile { file, name } => write!(f, "Profile({name} in {})", file.display()),
            Self::Environment(_) => f.write_str("Environment"),
        }
    }
}

impl Credentials {
    /// The credentials of this process's environment.
    pub fn environment() -> Self {
        let names = VARIABLES.iter().map(|(name, _)| *name).chain(["AWS_EC2_METADATA_DISABLED"]);
        let values = names.filter_map(|name| Some((name.to_owned(), std::env::var(name).ok()?)));
        Self::Environment(values.filter(|(_, value)| !value.is_empty()).collect())
    }

    /// A profile of `AWS_SHARED_CREDENTIALS_FILE`, or else of `~/.aws/credentials`.
    pub fn profile(name: &str) -> Self {
        let home = || std::env::home_dir().unwrap_or_default().join(".aws/credentials");
        let file = std::env::var_os("AWS_SHARED_CREDENTIALS_FILE").map_or_else(home, PathBuf::from);
        Self::Profile { file, name: name.to_owned() }
    }

    pub(super) fn configure(&self, builder: AmazonS3Builder) -> Result<AmazonS3Builder, String> {
        let Self::Environment(values) = self else {
            return Ok(builder.with_credentials(Arc::new(self.clone())));
        };
        let has = |name: &str| values.contains_key(name);
        let is_named = has("AWS_ACCESS_KEY_ID")
            || has("AWS_WEB_IDENTITY_TOKEN_FILE") && has("AWS_ROLE_ARN")
            || has("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI")
            || has("AWS_CONTAINER_CREDENTIALS_FULL_URI")
                && has("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE");
        let disabled = values.get("AWS_EC2_METADATA_DISABLED");
        if !is_named && disabled.is_some_and(|value| value.eq_ignore_ascii_case("true")) {
            return Err(
                "the environment names no credentials, and AWS_EC2_METADATA_DISABLED is set; set \
                 AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
                    .to_owned(),
            );
        }
        let known = VARIABLES.iter().filter_map(|(name, key)| Some((*key, values.get(*name)?)));
        Ok(known.fold(builder, |builder, (key, value)| match key {
            Key::MetadataEndpoint => builder.with_config(key, value.trim_end_matches('/')),
            _ => builder.with_config(key, value),
        }))
    }
}

#[async_trait]
impl CredentialProvider for Credentials {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let (path, key) = match self {
            Self::Key(key) => (String::new(), Ok(key.clone())),
            Self::Profile { file, name } => {
                let text = sempre_fs_util::read_input(file).map_err(|error| error.to_string());
                (
                    file.display().to_string(),
                    text.and_then(|text| StaticKey::parse(&text, Some(name))),
                )
            }
            Self::Environment(_) => unreachable!("object_store's providers serve the environment"),
        };
        let key =
            key.map_err(|why| object_store::Error::Unauthenticated { path, source: why.into() })?;
        Ok(Arc::new(AwsCredential { key_id: key.id, secret_key: key.secret, token: key.token }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn profiles_are_never_mixed() {
        let text = "[other]\r\naws_access_key_id = A\r\naws_secret_access_key = a\r\n\
            aws_session_token = t==\r\n[default]\r\n# aws_session_token = old\r\n\
            AWS_ACCESS_KEY_ID=B\r\naws_secret_access_key=TOPSECRET\r\n[half]\naws_access_key_id = C";
        let read = |profile| StaticKey::parse(text, profile).map(|key| (key.id, key.token));
        assert_eq!(read(None), Ok(("B".into(), None)));
        assert_eq!(read(Some("other")), Ok(("A".into(), Some("t==".into()))));
        assert!(read(Some("half")).unwrap_err().contains("aws_secret_access_key"));
        assert!(read(Some("typo")).unwrap_err().contains("typo"));
        let shown = format!("{:?}", Credentials::Key(StaticKey::parse(text, None).unwrap()));
        assert_eq!(shown, "Key(B)");
    }
}
