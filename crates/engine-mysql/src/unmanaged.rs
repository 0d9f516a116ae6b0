//! Follows a MariaDB or MySQL server that sempre does not manage.
//!
//! The standby leader clones a MySQL source. `mariadb-backup` needs the files of the source, so
//! `sempre init` reads the first copy of a MariaDB source from its standard input.

use crate::{MysqlServer, server::describe};
use anyhow::{Context, Result, ensure};
use sempre_api::codes;
use sempre_engine::unmanaged::{PreparedSource, SourceState};
use sempre_member::Config;
use sempre_model::{
    Generation,
    cluster_state::Secrets,
    host_port,
    site::{LogPosition, SharedSettings, UnmanagedServer},
};
use sempre_mysql::{
    Flavour, History, Installation, Instance, PreparedCopy, SOURCE_ACCOUNT, Session,
};
use std::{io::IsTerminal, sync::Arc, time::Duration};
use tokio::{io::AsyncReadExt, net::TcpStream, time::timeout};

const WHAT: &str = "no cluster was created";
/// The time limit for a login to the source.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The size of the reads from standard input.
const CHUNK_BYTES: usize = 1 << 20;
/// How to pass the first copy of a MariaDB source.
const PIPE: &str = "Pipe a new backup of the source into this command: `ssh HOST mariadb-backup --backup \
     --stream=mbstream | sempre init ...`.";

/// A login to the source.
#[derive(Debug, PartialEq, Eq)]
struct Login {
    host: String,
    port: u16,
    user: String,
    password: String,
}

impl Login {
    /// Parses `SCHEME://USER@HOST[:PORT]`. No error quotes the text, which may hold a password.
    fn parse(uri: &str, password: String) -> Result<Self> {
        let rest = uri.split_once("://").map_or(uri, |(_, rest)| rest).trim_end_matches('/');
        let (user, address) = rest.rsplit_once('@').context("the URI must name a user")?;
        ensure!(!user.contains(':'), "the password belongs in MYSQL_PWD, not in the URI");
        ensure!(!address.contains(['/', '?']), "the URI must end with the host or the port");
        let (host, port) = host_port::split(address, Some(3306))
            .context("the host is missing, or the port is not valid")?;
        ensure!(!user.is_empty(), "the URI must name a user");
        Ok(Self { host: host.into(), port, user: user.into(), password })
    }

    /// Logs in, with TLS if the server offers it. With `needs_tls`, it must.
    async fn open(&self, needs_tls: bool) -> Result<Session> {
        let Self { host, port, user, password } = self;
        let tls = Arc::new(sempre_net::unverified_client()?);
        let login = async {
            if needs_tls {
                return Ok(Session::encrypted((host, *port), tls, user, password).await?);
            }
            let stream = TcpStream::connect((host.as_str(), *port)).await?;
            anyhow::Ok(Session::over(stream, Some(tls), user, password).await?)
        };
        let session = timeout(LOGIN_TIMEOUT, login).await.unwrap_or_else(|late| Err(late.into()));
        let mut session =
            session.with_context(|| format!("could not log in to {host}, port {port}"))?;
        // The members' account only reads the GTIDs, and may not change these settings.
        if user != SOURCE_ACCOUNT {
            session.set_up().await?;
        }
        Ok(session)
    }
}

/// Checks the server, receives the copy of a MariaDB server, and creates the members' account.
pub(crate) async fn prepare(
    flavour: Flavour,
    config: &Config,
    uri: &str,
    secrets: &Secrets,
) -> Result<PreparedSource> {
    let refused = |error: anyhow::Error| {
        let next = "Name an administrator of a running primary, with the password in MYSQL_PWD.";
        codes::REFUSED.error(WHAT, format!("{error:#}")).next(next)
    };
    let password = std::env::var("MYSQL_PWD").unwrap_or_default();
    let login = Login::parse(uri, password).map_err(refused)?;
    let mut session = login.open(false).await.map_err(refused)?;
    if session.flavour() != flavour {
        let why = format!("the source runs {}, not {}", session.flavour().name(), flavour.name());
        return Err(codes::ENGINE_CANNOT.error(WHAT, why).next("Correct the URI's scheme.").into());
    }
    let facts = session.inspect_source().await.map_err(|error| refused(error.into()))?;
    let uncloned = session.uncloned_tables().await.map_err(|error| refused(error.into()))?;
    if let Some(why) = crate::lacks::clone_obstacle(&uncloned) {
        return Err(codes::REFUSED
            .error(WHAT, why)
            .next("Convert the tables, and try again.")
            .into());
    }
    session.close().await;
    let installation = Installation::find(flavour, config.mariadb.bin_dir.as_deref())?;
    let (major, minor) = facts.release;
    if installation.release != facts.release {
        let why =
            format!("the source runs {} {major}.{minor}, which is not installed", flavour.name());
        let next = "Install the source's version, and set `bin_dir` to its binaries.";
        return Err(codes::WRONG_VERSION.error(WHAT, why).next(next).into());
    }
    if flavour == Flavour::Mysql && !facts.tls {
        let next =
            "Give the source a certificate; MySQL creates one unless `auto_generate_certs` is off.";
        return Err(codes::REFUSED.error(WHAT, "the source does not offer TLS").next(next).into());
    }

    // The backup comes first: it holds locks on the source until it is read to its end.
    let bad_backup = |error| codes::REFUSED.error(WHAT, format!("{error:#}")).next(PIPE);
    let copy = match flavour {
        Flavour::Mariadb => {
            Some(receive(&describe(config, installation)).await.map_err(bad_backup)?)
        }
        Flavour::Mysql => None,
    };
    let mut session = login.open(facts.tls).await.map_err(refused)?;
    if let Some(copy) = &copy {
        copy.check_origin(&mut session).await.map_err(|error| bad_backup(error.into()))?;
        copy.take(&facts.parameters, &secrets.admin).await?;
    }
    let admitted = session.admit_standby_site(&secrets.replication).await;
    admitted.map_err(|error| refused(error.into()))?;
    let system_identifier = rand::random::<u64>() >> 1;
    if let Some(copy) = copy {
        copy.install(&session.history().await?, system_identifier)?;
    }
    session.close().await;

    let names: Vec<_> = facts.parameters.keys().map(String::as_str).collect();
    let mut notes = vec![
        format!("created on the source: the account {SOURCE_ACCOUNT}"),
        format!("imported as cluster parameters: {}", names.join(", ")),
    ];
    notes.extend(
        (!facts.tls).then(|| "the source has no TLS, so replication is not encrypted".into()),
    );
    if !uncloned.is_empty() {
        notes.push(format!(
            "the rows of these MEMORY tables are not copied: {}",
            crate::lacks::names(&uncloned)
        ));
    }
    Ok(PreparedSource {
        host: login.host,
        port: login.port,
        server: UnmanagedServer { tls: facts.tls },
        system_identifier,
        major_version: major * 100 + minor,
        settings: SharedSettings { parameters: facts.parameters, hba: Vec::new() },
        notes,
    })
}

/// Unpacks and prepares the stream of `mariadb-backup` on standard input.
async fn receive(instance: &Instance) -> Result<PreparedCopy> {
    let missing = "standard input has no backup, and a MariaDB server cannot be cloned remotely";
    ensure!(!std::io::stdin().is_terminal(), missing);
    let (mut input, mut chunk) = (tokio::io::stdin(), vec![0; CHUNK_BYTES]);
    let mut length = input.read(&mut chunk).await?;
    ensure!(length > 0, missing);
    instance.prepare_dirs()?;
    let mut target = instance.begin_writing()?;
    let unpacked = async move {
        while length > 0 {
            target.take(&chunk[..length]).await?;
            length = input.read(&mut chunk).await?;
        }
        anyhow::Ok(target.prepare().await?)
    };
    unpacked.await.context("standard input is not a complete backup")
}

impl MysqlServer {
    /// The history of the unmanaged source.
    pub(crate) async fn source_history(&self) -> Result<History> {
        // The connection is kept only after a complete, successful use.
        let kept = self.source_session.lock().await.take();
        let mut session = match kept {
            Some(session) => session,
            None => self.log_in_to_source().await?,
        };
        let history = session.history().await?;
        *self.source_session.lock().await = Some(session);
        Ok(history)
    }

    async fn log_in_to_source(&self) -> Result<Session> {
        let record = self.record();
        let (source, server) = record.unmanaged_source().context("there is no unmanaged source")?;
        let login = Login {
            host: source.paths.first().context("the source has no address")?.host.clone(),
            port: source.ports.database,
            user: SOURCE_ACCOUNT.into(),
            password: self.secrets()?.replication,
        };
        login.open(server.tls).await
    }

    /// See [`sempre_engine::Instance::observe_source`].
    pub(crate) async fn source_state(&self) -> Result<SourceState> {
        let history = self.source_history().await?;
        let (timeline, lsn) = history.end();
        let generation = Generation(u64::from(history.first_timeline()?.0)).next();
        Ok(SourceState { generation, end: LogPosition { timeline, lsn } })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uri_names_a_user_a_host_and_optionally_a_port() {
        let parse = |uri| Login::parse(uri, String::new()).map(|l| (l.user, l.host, l.port));
        assert_eq!(parse("mysql://root@db").unwrap(), ("root".into(), "db".into(), 3306));
        assert_eq!(parse("mysql://a@[::1]:7/").unwrap(), ("a".into(), "::1".into(), 7));
        assert_eq!(parse("mysql://a@[::1]").unwrap(), ("a".into(), "::1".into(), 3306));
        for uri in
            ["mysql://db", "mysql://a:secret@db", "mysql://a@db:x", "mysql://a@db/t", "mysql://a@"]
        {
            assert!(!parse(uri).unwrap_err().to_string().contains("secret"));
        }
    }
}
