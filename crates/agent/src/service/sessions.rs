//! Follows the database's own certificate, and reports the sessions that a switchover would end.

use crate::{event::Event, service::Service, state::SessionFindings};
use sempre_api::Backend;
use sempre_member::config::RouteStyle;
use sempre_model::{
    Condition, Warning,
    observation::ProcessState,
    sessions::{BlockedSessions, MigrationBlocker, SessionReport},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::ToSocketAddrs,
    sync::Arc,
    time::Duration,
};

const INTERVAL: Duration = Duration::from_secs(1);
/// The kernel's list of connections is read in every this many checks, because it can be long.
const DIRECT_EVERY: u32 = 10;
/// The number of reasons in a heartbeat.
const REASONS_MAX: usize = 8;
/// The number of characters of a reason.
const WHY_MAX: usize = 200;

pub struct SessionMonitor {
    service: Arc<Service>,
    certificates: Vec<String>,
    checks: u32,
    direct: usize,
}

impl SessionMonitor {
    pub fn new(service: Arc<Service>) -> Self {
        Self { service, certificates: Vec::new(), checks: 0, direct: 0 }
    }

    pub async fn run(mut self, mut known: SessionFindings) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            let found = sempre_fs_util::run_blocking(|| self.check());
            // A send fails only if the control loop has ended.
            if found != known {
                let _ = self.service.events.send(Event::Sessions(Box::new(found.clone()))).await;
            }
            if found.report.certificates != known.report.certificates {
                // The server must load the certificate that the routers now trust.
                let _ = self.service.events.send(Event::Rewrite).await;
            }
            known = found;
        }
    }

    pub fn check(&mut self) -> SessionFindings {
        let certificate = self.follow_certificate();
        if self.checks.is_multiple_of(DIRECT_EVERY) {
            self.direct = self.direct_connections();
        }
        self.checks = self.checks.wrapping_add(1);
        let (config, mut counts) = (&self.service.host.config, BTreeMap::new());
        let clients = self.service.clients().into_iter().filter(|it| it.port == "read_write");
        for mut blocker in clients.filter_map(|client| client.blocker) {
            blocker.why = blocker.why.chars().take(WHY_MAX).collect();
            *counts.entry(blocker).or_default() += 1;
        }
        let direct = (self.direct > 0).then(|| {
            let why = "the database port has connections from addresses of no member";
            let advice = format!(
                "connect those clients to port {}, unless they are standalone routers or members behind source NAT",
                config.ports.read_write
            );
            (MigrationBlocker::new(why, advice), Some(self.direct))
        });
        let route = &config.route;
        let could_end_tls = route.enabled
            && route.style != RouteStyle::Pass
            && route.cert_file.is_none()
            && !route.require_tls;
        let passes_tls = could_end_tls && self.service.record().capabilities().hba;
        let tls = certificate.clone().err().filter(|_| passes_tls).map(|blocker| (blocker, None));
        let counted = counts.into_iter().map(|(blocker, count)| (blocker, Some(count)));
        let all = tls.into_iter().chain(direct).chain(counted).take(REASONS_MAX);
        let blocked = all.map(|(blocker, count)| BlockedSessions {
            member: config.name.clone(),
            count,
            blocker,
        });
        SessionFindings {
            report: SessionReport {
                blocked: blocked.collect(),
                certificates: self.certificates.clone(),
                drain: None,
            },
            presents_certificate: certificate == Ok(true),
            warnings: self.missing_sockets(),
        }
    }

    /// Whether the database has a certificate of its own, or why the router cannot present it.
    fn follow_certificate(&mut self) -> Result<bool, MigrationBlocker> {
        let Some(own) = self.service.instance.as_ref().and_then(|it| it.certificate_for_router())
        else {
            self.service.database_certificate.clear();
            return Ok(false);
        };
        let passes = |why: &str, advice| {
            MigrationBlocker::new(format!("TLS passes through, because {why}"), advice)
        };
        let replace = "give each member a readable certificate, and a key without a passphrase";
        match self.service.database_certificate.load(&own.files) {
            Ok(fingerprint) if self.certificates.first() != Some(&fingerprint) => {
                self.certificates.insert(0, fingerprint);
                self.certificates.truncate(2);
            }
            Err(error) if self.certificates.is_empty() => {
                return Err(passes(&error.to_string(), replace));
            }
            // A renewal may have replaced only one of the two files so far.
            _ => {}
        }
        let snapshot = Backend::snapshot(&*self.service);
        let state = &snapshot.record;
        let is_shared = state.parameters.contains_key("ssl_cert_file");
        let others = state
            .data_members()
            .filter(|it| it.name != snapshot.me && (is_shared || it.own_certificate));
        for other in others.filter_map(|member| snapshot.observation(&member.name)) {
            if other.sessions.certificates.is_empty()
                && other.database.iter().any(|it| it.process == ProcessState::Running)
            {
                return Err(passes(
                    &format!("the certificate of {} is unknown", other.member),
                    replace,
                ));
            }
        }
        if is_shared
            && state.pair().is_some()
            && self.service.host.config.route.database_ca_file.is_none()
        {
            let advice = "name their CA in `[route] database_ca_file`";
            return Err(passes("the certificates of the other site are unknown", advice));
        }
        own.blocker.map_or(Ok(true), Err)
    }

    /// The connections to the primary's own port from machines that are no members. The drivers of a
    /// replica set follow a switchover by themselves.
    fn direct_connections(&self) -> usize {
        let (state, config) = (self.service.record(), &self.service.host.config);
        if state.primary.as_ref() != Some(&config.name) || state.topology().clients_find_primary() {
            return 0;
        }
        let paths = state.members.values().chain(state.remote_members()).flat_map(|it| &it.paths);
        let hosts = paths.map(|it| &it.host).chain(config.local_addresses());
        let members = hosts.flat_map(|it| (it.as_str(), 0).to_socket_addrs()).flatten();
        let members: BTreeSet<_> = members.map(|address| address.ip()).collect();
        let all = sempre_fs_util::tcp::connections().into_iter();
        let from = all
            .filter(|it| it.local.port() == config.ports.database)
            .map(|it| it.remote.ip().to_canonical());
        from.filter(|ip| !ip.is_loopback() && !members.contains(ip)).count()
    }

    fn missing_sockets(&self) -> Vec<Warning> {
        let (host, snapshot) = (&self.service.host, Backend::snapshot(&*self.service));
        let (me, port) = (&host.config.name, host.config.ports.database);
        let serves =
            snapshot.database(me).is_some_and(|database| database.process == ProcessState::Running);
        let missing = host.inherited.sockets.iter().filter(|path| {
            let socket =
                if path.is_dir() { path.join(format!(".s.PGSQL.{port}")) } else { (*path).clone() };
            serves && !socket.exists()
        });
        let warning = |path: &std::path::PathBuf| {
            Condition::SocketMissing.of_part(me, path.display()).warning(
                format!("local programs on {me} find no socket at {}", path.display()),
                "its directory was missing or not writable when the database started, or was removed",
                format!(
                    "create the directory for the user {}, and run `sempre restart {me}`",
                    host.config.user
                ),
            )
        };
        missing.map(warning).collect()
    }
}
