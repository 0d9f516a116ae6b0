//! Applies `pg_hba.conf` to the address of a routed client, which the server does not see.
//!
//! The router finds the client's own rule, and then a path to the server on which that rule is
//! enforced ([`rules`]).

pub(crate) mod relay;
mod rules;

pub(crate) use rules::{AccessPath, Encryption};

use rules::{Means, Peer};
use sempre_route::{
    Access, Login, Port, Role, Rule, access::Demand, connect, hold::RoutedConnection,
    local_socket::Address, origin::Origin,
};
use sempre_wire::pg::{ErrorResponse, Startup, sqlstate};
use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};
use tokio::{
    net::{UdpSocket, lookup_host},
    time::{Instant, timeout},
};

/// The time limit for resolving a host name, or for connecting on another path.
const TIMEOUT: Duration = Duration::from_secs(5);

/// A client that requests admission.
#[derive(Clone)]
pub(crate) struct Applicant {
    pub origin: Origin,
    /// None: the login is encrypted between client and server.
    pub login: Option<Login>,
    pub encryption: Encryption,
}

/// The abilities of a router.
#[derive(Clone, Copy, Default)]
pub(crate) struct Abilities {
    pub checks_passwords: bool,
    pub delegates: bool,
    /// The router pools connections, so it needs the rules even for a client with the router's
    /// address.
    pub pools: bool,
}

/// The terms on which a client is admitted.
#[derive(Clone, Debug)]
pub(crate) struct Admission {
    pub way: AccessPath,
    /// The client's rule. None: the server alone decides.
    pub rule: Option<Rule>,
    /// See [`Access::version`].
    pub version: Option<String>,
    /// The address from which the router reaches the server.
    pub router: IpAddr,
}

/// Why a client is not admitted.
pub(crate) enum Denied {
    Refused(ErrorResponse),
    /// The client may wait, and try again.
    Retry(String),
}

impl Admission {
    pub fn demand(&self) -> Demand {
        self.rule.as_ref().map_or(Demand::Nothing, Rule::demand)
    }

    /// Whether every server connection for the client needs an admission of its own.
    pub fn is_indirect(&self) -> bool {
        matches!(self.way, AccessPath::AsClient | AccessPath::Delegated)
    }
}

/// The user and database that a startup message names.
pub(crate) fn login_of(startup: &Startup<'_>) -> Login {
    let text = |name| String::from_utf8_lossy(startup.parameter(name).unwrap_or_default());
    let (user, database) = (text("user"), text("database"));
    let replication = text("replication").to_ascii_lowercase();
    let is_true = ["true", "yes", "1"].iter().any(|word| word.starts_with(&replication));
    Login {
        database: if database.is_empty() { user.to_string() } else { database.into_owned() },
        user: user.into_owned(),
        replication: replication == "on" || is_true && !replication.is_empty(),
    }
}

impl Applicant {
    fn address(&self, router: IpAddr) -> IpAddr {
        self.origin.seen_from(router).map_or(router, |address| address.ip())
    }

    /// The rule that admits the client, or the error that the server would give it.
    pub async fn rule<'a>(
        &self,
        rules: &'a [Rule],
        router: IpAddr,
    ) -> Result<&'a Rule, ErrorResponse> {
        let address = self.address(router);
        let rule = rules::first(rules, &self.peer(rules, address).await);
        let Login { user, database, replication } = match (rule, &self.login) {
            (Some(rule), _) if !rule.rejects() => return Ok(rule),
            (_, Some(login)) => login,
            (_, None) => return Err(unseen()),
        };
        let encryption =
            if self.encryption == Encryption::Tls { "SSL encryption" } else { "no encryption" };
        let who = format!("host \"{address}\", user \"{user}\"");
        let to = format!("database \"{database}\", {encryption}");
        let message = match (rule, replication) {
            (None, false) => format!("no pg_hba.conf entry for {who}, {to}"),
            (Some(_), false) => format!("pg_hba.conf rejects connection for {who}, {to}"),
            (None, true) => {
                format!("no pg_hba.conf entry for replication connection from {who}, {encryption}")
            }
            (Some(_), true) => {
                format!("pg_hba.conf rejects replication connection for {who}, {encryption}")
            }
        };
        Err(ErrorResponse::fatal(sqlstate::INVALID_AUTHORIZATION, message, "", ""))
    }

    /// The rule of a client on a member's loopback interface, if none matches the router's address.
    /// A packaged server has only such rules. Only a rule that demands a password applies.
    async fn loopback_rule<'a>(
        &self,
        rules: &'a [Rule],
        address: Option<IpAddr>,
        router: &Peer,
    ) -> Option<&'a Rule> {
        let address = address.filter(|_| rules::first(rules, router).is_none())?;
        let rule = rules::first(rules, &self.peer(rules, address).await);
        rule.filter(|rule| rule.demand() != Demand::Nothing)
    }

    async fn peer(&self, rules: &[Rule], address: IpAddr) -> Peer {
        let name = match rules.iter().any(|rule| rule.host_name.is_some()) {
            true => timeout(TIMEOUT, host_name(address)).await.ok().flatten(),
            false => None,
        };
        Peer { address, name, encryption: self.encryption }
    }

    /// Applies the rules of the server of `led` to the client, and reconnects if another path is
    /// needed.
    pub async fn admit(
        &self,
        shared: &Port,
        mut led: RoutedConnection,
        abilities: Abilities,
    ) -> Result<(RoutedConnection, Admission), Denied> {
        let used = if led.host.is_empty() { AccessPath::Socket } else { AccessPath::Tcp };
        let router = source_address(&led).await.ok_or_else(|| {
            Denied::Retry(format!("there is no route to {}", led.candidate.target.member))
        })?;
        let client = self.address(router);
        let mut admission = Admission { way: AccessPath::Tcp, rule: None, version: None, router };
        let loopback = self.origin.address.map(|address| address.ip());
        let loopback = loopback.filter(|address| *address != client && abilities.delegates);
        let is_needed =
            client != router || loopback.is_some() || used == AccessPath::Socket || abilities.pools;
        let member = &led.candidate.target.member;
        let access = match is_needed {
            true => shared.access.latest(member, self.login.as_ref()).await,
            false => Ok(None),
        };
        let access = match access {
            Ok(access) => access,
            Err(_) if client == router => None,
            Err(why) => return Err(Denied::Retry(why)),
        };
        if let Some(Access { rules, relay_port, version, .. }) = &access {
            let as_client = client.is_loopback() && client.is_ipv4() == router.is_ipv4();
            let means = Means {
                socket: used == AccessPath::Socket,
                checks_passwords: abilities.checks_passwords,
                as_client,
                delegated: abilities.delegates && relay_port.is_some(),
            };
            let from_router = self.peer(rules, router).await;
            let way = if self.login.is_some() {
                let rule = match self.loopback_rule(rules, loopback, &from_router).await {
                    Some(rule) => rule,
                    None => self.rule(rules, router).await.map_err(Denied::Refused)?,
                };
                admission.rule = Some(rule.clone());
                let way = rules::way(rules, rule, &from_router, means);
                way.or((client == router).then_some(AccessPath::Tcp))
                    .ok_or_else(|| no_way(rule, router))
            } else if rules::treats_alike(rules, &self.peer(rules, client).await, &from_router) {
                Ok(AccessPath::Tcp)
            } else {
                as_client.then_some(AccessPath::AsClient).ok_or_else(unseen)
            };
            admission.way = way.map_err(|error| {
                tracing::warn!(%client, "{}", error.message);
                Denied::Refused(error)
            })?;
            admission.version = Some(version.clone());
        }
        if admission.way != used {
            let relay_port = access.and_then(|access| access.relay_port).unwrap_or_default();
            let again = reconnect(shared, led, admission.way, client, relay_port);
            let again = timeout(TIMEOUT, again).await.unwrap_or(Err("no answer".into()));
            led = again.map_err(Denied::Retry)?;
        }
        Ok((led, admission))
    }
}

/// Replaces the connection of `led` with one on another path, and verifies the primary again.
async fn reconnect(
    shared: &Port,
    mut led: RoutedConnection,
    way: AccessPath,
    client: IpAddr,
    relay_port: u16,
) -> Result<RoutedConnection, String> {
    let (target, generation) = (led.candidate.target.clone(), led.candidate.generation);
    let failed = |error| format!("cannot connect to {}: {error}", target.member);
    if led.host.is_empty() {
        let (server, host) = connect::to_target(&target).await?;
        led.ticket.over(host);
        led.address = server.peer_addr().ok().map(Address::Tcp);
        (led.server, led.host) = (server, host.to_owned());
    }
    let server = led.server.peer_addr().map_err(failed)?;
    match way {
        AccessPath::Socket | AccessPath::Tcp => {}
        AccessPath::AsClient => {
            led.server = relay::connect_from(client, server).await.map_err(failed)?
        }
        AccessPath::Delegated => {
            let relay = SocketAddr::new(server.ip(), relay_port);
            led.server = relay::connect(relay, &target.member).await.map_err(failed)?;
        }
    }
    let is_primary = led.candidate.role == Role::Primary;
    let verified =
        shared.coalescer.verify_for(led.is_replay, &target.member, generation, Instant::now());
    if is_primary && !verified.await {
        return Err(format!("{} does not confirm that it is the primary", target.member));
    }
    Ok(led)
}

/// The address from which the router reaches this server by TCP.
async fn source_address(led: &RoutedConnection) -> Option<IpAddr> {
    if !led.host.is_empty() {
        return Some(led.server.local_addr().ok()?.ip().to_canonical());
    }
    let target = &led.candidate.target;
    let server = lookup_host((target.hosts.first()?.as_str(), target.port)).await.ok()?.next()?;
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    // Connecting a UDP socket chooses a source address and sends nothing.
    let socket = UdpSocket::bind((any, 0)).await.ok()?;
    socket.connect(server).await.ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// The name of an address, if that name resolves to the address.
async fn host_name(address: IpAddr) -> Option<String> {
    let reverse = tokio::task::spawn_blocking(move || dns_lookup::lookup_addr(&address));
    let name = reverse.await.ok()?.ok()?;
    let confirmed = lookup_host((name.as_str(), 0)).await.ok()?.any(|found| found.ip() == address);
    confirmed.then_some(name)
}

fn no_way(rule: &Rule, router: IpAddr) -> ErrorResponse {
    let method = &rule.method;
    ErrorResponse::fatal(
        sqlstate::INVALID_AUTHORIZATION,
        format!("routing cannot enforce the pg_hba.conf rule for this client ({method})"),
        format!(
            "The server sees the router's address {router}, for which it has a different rule."
        ),
        "Give the router's address a rule with the same method and options. Other clients cannot \
         use that rule through routing. The method ident needs a direct connection.",
    )
}

fn unseen() -> ErrorResponse {
    ErrorResponse::fatal(
        sqlstate::INVALID_AUTHORIZATION,
        "routing cannot apply pg_hba.conf to a session that is encrypted up to the server",
        "The rules for this client's address differ from those for the router's.",
        "Give routing a certificate of its own: `[route] cert_file`, or `--cert` for a standalone router.",
    )
}
