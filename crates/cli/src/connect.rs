//! Connects commands to the cluster: config file, member addresses, REST token, TLS and runtimes.

use crate::terminal::{fail::Fail, output};
use rustls::ClientConfig;
use sempre_api::{ActionError, Client, ClientError, codes};
use sempre_backup_jobs::RepositoryLocation;
use sempre_fs_util::{read_input, read_input_no_follow};
use sempre_member::{
    Config,
    config::{ConfigError, RestTls},
    member_dir::MemberDir,
};
use sempre_model::{Member, host_port};
use sempre_net::{CA_FILE, https_client};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{
    fs,
    future::Future,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::runtime::{Builder, Runtime};

/// The file in the member directory that holds the REST token.
pub const TOKEN_FILE: &str = "rest.token";
/// The variable with a named token, which replaces that file.
const TOKEN_VARIABLE: &str = "SEMPRE_ACCESS_TOKEN";
/// The variable with the REST addresses of the members, which replaces the config file.
const URL_VARIABLE: &str = "SEMPRE_REST_URL";
/// Worker threads of a daemon: enough for routing, and few enough to keep memory use small.
const THREADS_MAX: usize = 4;
/// How long an exiting daemon waits for disk operations in progress.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// The global options, which apply to every command.
#[derive(Clone, Debug)]
pub struct GlobalOptions {
    /// The config file.
    pub config: PathBuf,
    /// Whether to print JSON.
    pub json: bool,
}

impl GlobalOptions {
    /// Prints the result of a command: `value` with `--json`, and otherwise `text`.
    pub fn print(&self, value: &impl Serialize, text: &str) {
        if self.json { output::print_json(value) } else { output::print(text) }
    }

    /// The same for a text without a final line break.
    pub fn print_line(&self, value: &impl Serialize, text: &str) {
        self.print(value, &format!("{text}\n"));
    }

    /// Reads the config file.
    pub fn read_config(&self) -> Result<Config, Fail> {
        self.read_config_for(None)
    }

    /// The same for a member that is about to be created with `engine`.
    pub fn read_config_for(&self, engine: Option<sempre_model::Engine>) -> Result<Config, Fail> {
        Config::read_for(&self.config, engine).map_err(|error| match error {
            ConfigError::Read { path, source } => Fail::coded(
                codes::CONFIG_FILE,
                format!("cannot read the config file {}", path.display()),
                source.to_string(),
            )
            .next(match source.kind() {
                ErrorKind::PermissionDenied => {
                    "Run the command as root, or as a user who may read the file."
                }
                _ => "Specify it with --config FILE or SEMPRE_CONFIG; see docs/reference/config-file.md.",
            }),
            ConfigError::Invalid { path, what } => Fail::coded(
                codes::CONFIG_FILE,
                format!("the config file {} cannot be used", path.display()),
                what,
            ),
        })
    }

    /// A REST client that tries this member first, then the other known members.
    pub fn client(&self) -> Result<Client, Fail> {
        match variable(URL_VARIABLE) {
            Some(urls) => remote_client(&urls),
            None => Ok(client_of(&self.read_config()?)?),
        }
    }
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
}

/// A client on a machine without a config file. It always uses TLS.
fn remote_client(urls: &str) -> Result<Client, Fail> {
    let next = "Set SEMPRE_CA_FILE to a copy of `tls/ca.pem` from a member directory.";
    let unusable = |why| Fail::usage(format!("{URL_VARIABLE} cannot be used"), why, next);
    let file = variable("SEMPRE_CA_FILE").ok_or_else(|| unusable("no CA is named".into()))?;
    let pem = crate::terminal::fail::read_option_file("SEMPRE_CA_FILE", file.as_ref(), next)?;
    let tls =
        sempre_net::https_client_by(file.as_ref(), &pem).map_err(|it| unusable(it.to_string()))?;
    let urls = urls.split(',').map(|url| url.trim().trim_start_matches("http://"));
    Ok(Client::new(urls, variable(TOKEN_VARIABLE))?.with_tls(Arc::new(tls)))
}

/// A client that can send the requests which are never accepted unencrypted from another host.
pub fn private_client(global: &GlobalOptions) -> Result<Client, Fail> {
    let config = global.read_config().ok().filter(|_| variable(URL_VARIABLE).is_none());
    let Some(config) = config.filter(|it| it.rest.tls == RestTls::Off) else {
        return global.client();
    };
    let addresses = vec![loopback(&config)];
    Ok(client_of(&Config { addresses, listen_addresses: Vec::new(), ..config })?)
}

/// A loopback address on which the member's REST API listens.
fn loopback(config: &Config) -> String {
    let own = config
        .local_addresses()
        .iter()
        .find(|it| it.parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback()));
    own.map_or("127.0.0.1".into(), Clone::clone)
}

/// A REST client for the cluster of the member with this config.
pub fn client_of(config: &Config) -> Result<Client, ClientError> {
    let dir = MemberDir::new(config);
    let known = dir.members();
    let others = known.iter().filter(|member| member.name != config.name);
    let addresses: Vec<String> =
        own_rest(config).into_iter().chain(others.flat_map(rest)).collect();
    let token_file = dir.root().join(TOKEN_FILE);
    // An empty variable is an invalid token. It must not select the cluster's token.
    let named = std::env::var(TOKEN_VARIABLE).ok().map(|value| value.trim().to_owned());
    if named.as_deref() == Some("") {
        return Err(ClientError::Refused(
            codes::UNAUTHORISED
                .error("no request was sent", format!("{TOKEN_VARIABLE} is empty"))
                .next("Set it to a token, or unset it."),
        ));
    }
    let token = named.clone().map_or_else(|| token(&token_file), Ok);
    let trust = match trust(config, &dir, token.is_ok()) {
        // This user cannot read the CA, and loopback needs none. Without any trusted CA, a request
        // to another member fails before the token is sent.
        Err(_) if named.is_some() => {
            let tls = ClientConfig::builder_with_provider(sempre_net::provider())
                .with_safe_default_protocol_versions()
                .map_err(|error| ClientError::Untrusted(error.to_string()))?
                .with_root_certificates(rustls::RootCertStore::empty())
                .with_no_client_auth();
            let own = format!("http://{}", host_port::join(&loopback(config), config.ports.rest));
            return Ok(Client::new([own], named)?.with_tls(Arc::new(tls)));
        }
        trust => trust?,
    };
    let mut client = match token {
        Ok(token) => Client::new(addresses, Some(token))?,
        Err(error) => {
            Client::new(addresses, None)?.with_token_error(token_error(config, &token_file, &error))
        }
    };
    if fs::read_dir(dir.root()).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied) {
        client = client.with_missing_members(format!(
            "other members were not tried: this user may not read their addresses in {}",
            dir.root().display()
        ));
    }
    Ok(match trust {
        Some(tls) => client.with_tls(Arc::new(tls)),
        None => client,
    })
}

/// Reads the REST token. The member's user owns the directory and sees what is sent, so a symbolic
/// link there must not make root send another secret.
fn token(file: &Path) -> io::Result<String> {
    parse_token(&read_input_no_follow(file)?)
}

/// The token in the content of a file.
pub fn parse_token(text: &str) -> io::Result<String> {
    let token = text.trim();
    if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(io::Error::new(ErrorKind::InvalidData, "the file does not contain a token"));
    }
    Ok(token.to_owned())
}

fn token_error(config: &Config, file: &Path, error: &io::Error) -> ActionError {
    let next = match error.kind() {
        ErrorKind::PermissionDenied => {
            format!(
                "Run the command as root or as the system user `{}`. Or set {TOKEN_VARIABLE} to your own token.",
                config.user
            )
        }
        _ => {
            "Check that --config names this member's config file. Every member has the same token, \
             so the file can be copied from another member."
                .into()
        }
    };
    let what = format!("cannot read the REST token {}", file.display());
    codes::UNAUTHORISED.error(what, error.to_string()).next(next)
}

/// The TLS settings for checking members. `None` means clear text: REST is not encrypted, or this
/// user can read neither the cluster's CA nor the token, so nothing secret is sent.
fn trust(
    config: &Config,
    dir: &MemberDir,
    has_token: bool,
) -> Result<Option<ClientConfig>, ClientError> {
    if config.rest.tls == RestTls::Off {
        return Ok(None);
    }
    let read = |name: &str, file: &Path| {
        read_input(file).map_err(|error| {
            ClientError::Untrusted(format!("cannot read {name} {}: {error}", file.display()))
        })
    };
    let others = config.rest.ca_file.as_deref().map(|file| read("`ca_file`", file)).transpose()?;
    let ours = match read(
        "the cluster's CA certificate",
        &variable("SEMPRE_CA_FILE").map_or(dir.tls().join(CA_FILE), Into::into),
    ) {
        Err(error) if others.is_none() => return if has_token { Err(error) } else { Ok(None) },
        ours => ours.ok(),
    };
    let tls = https_client(ours.as_deref(), others.as_deref());
    tls.map(Some).map_err(|error| ClientError::Untrusted(error.to_string()))
}

/// The REST addresses at which this machine reaches its own member. A certificate does not name
/// `listen_addresses`. The member's own certificate names loopback, and the administrator's need not.
pub fn own_rest(config: &Config) -> Vec<String> {
    match config.is_behind_nat() && config.rest.cert_file.is_none() {
        true => vec![host_port::join(&loopback(config), config.ports.rest)],
        false => rest(&config.member(0)),
    }
}

/// The REST address at which this machine reaches a member of the status.
pub fn rest_from_here(global: &GlobalOptions, member: &sempre_api::status::MemberStatus) -> String {
    let is_own = |config: &Config| {
        config.is_behind_nat() && member.rest.ends_with(&format!("/{}", rest(&config.member(0))[0]))
    };
    let own = global.read_config().ok().filter(is_own);
    own.map_or_else(|| member.rest.clone(), |config| own_rest(&config).remove(0))
}

/// The REST addresses of a member.
pub fn rest(member: &Member) -> Vec<String> {
    let port = member.ports.rest;
    member.paths.iter().map(|path| host_port::join(&path.host, port)).collect()
}

/// The cluster's policy, or the keys of it that `T` has.
pub async fn policy<T: DeserializeOwned>(client: &Client) -> Result<T, Fail> {
    #[derive(Deserialize)]
    struct Config<T> {
        policy: T,
    }
    let config = Config::<T>::deserialize(client.config().await?)
        .map_err(|why| Fail::new("could not read the cluster's policy", why.to_string(), ""))?;
    Ok(config.policy)
}

/// Runs a short-lived command on the current thread.
pub fn block_on<T>(work: impl Future<Output = Result<T, Fail>>) -> Result<T, Fail> {
    runtime(&mut Builder::new_current_thread())?.block_on(work)
}

/// Uses this host's own certificate for a repository that a member serves.
pub fn with_local_certificate(
    global: &GlobalOptions,
    mut place: RepositoryLocation,
) -> RepositoryLocation {
    if let (Some(endpoint), Ok(config)) = (&mut place.endpoint, global.read_config()) {
        endpoint.tls = MemberDir::new(&config).tls();
    }
    place
}

fn runtime(builder: &mut Builder) -> Result<Runtime, Fail> {
    let built = builder.enable_all().build();
    built.map_err(|error| Fail::caused("cannot start the async runtime", error))
}

/// Runs a daemon on a multi-threaded runtime.
pub fn block_on_threads<T>(work: impl Future<Output = Result<T, Fail>>) -> Result<T, Fail> {
    let threads = std::thread::available_parallelism().map_or(1, |n| n.get().min(THREADS_MAX));
    block_on_long(Builder::new_multi_thread().worker_threads(threads), work)
}

/// Runs a latency-sensitive daemon on the current thread, which avoids handoffs between threads.
pub fn block_on_one_thread<T>(work: impl Future<Output = Result<T, Fail>>) -> Result<T, Fail> {
    block_on_long(&mut Builder::new_current_thread(), work)
}

fn block_on_long<T>(
    builder: &mut Builder,
    work: impl Future<Output = Result<T, Fail>>,
) -> Result<T, Fail> {
    let runtime = runtime(builder)?;
    let done = runtime.block_on(work);
    // An unresponsive disk must not keep the process alive.
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    done
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_file_must_not_be_a_symlink() {
        let dir = tempfile::tempdir().unwrap();
        let [file, link] = [TOKEN_FILE, "link"].map(|name| dir.path().join(name));
        std::fs::write(&file, "secret\n").unwrap();
        std::os::unix::fs::symlink(&file, &link).unwrap();
        assert_eq!(token(&file).unwrap(), "secret");
        assert!(token(&link).unwrap_err().to_string().contains("symbolic link"));
    }
}
