//! `init` and `join`, which set up a member once, before its daemon runs.

pub mod recover;
pub mod standby_site;

pub use crate::identity::{refuse_left, was_removed};

use crate::peer::{JoinAnswer, JoinRequest, certificate::certificate_addresses};
use anyhow::{Context, Result, bail};
use bytes::Bytes;
use sempre_api::codes;
use sempre_consensus::{
    CallKind, Consensus, ConsensusConfig, RaftConsensus, Transport, TransportError,
};
use sempre_engine::{
    OptionalDriver, member_settings,
    validate::{unsupported_policy, unsupported_topology},
};
use sempre_member::{
    Config, MemberDir, MemberIdentity, clock,
    member_dir::{read_json, write_json},
};
use sempre_model::{
    Engine, FeatureLevel, NodeId, Policy, Topology,
    cluster_state::{Cluster, Secrets},
    command::Change,
};
use sempre_net::{
    Authority, Identity, JoinToken, MEMBER_LIFETIME, METHOD_JOIN, UnauthenticatedCallError,
    call_unauthenticated, create_request,
};
use std::{path::Path, sync::Arc, time::Duration};

/// The timeout for each address in a join token.
const JOIN_WITHIN: Duration = Duration::from_secs(10);
/// The file of a [`JoinKey`], in the TLS directory.
const JOIN_KEY_FILE: &str = "join.json";

/// Checks the server that `init` would adopt; see [`sempre_engine::Driver::preview_adoption`].
pub async fn preview_adoption(config: &Config, driver: OptionalDriver) -> Result<Vec<String>> {
    refuse_existing_member(&MemberDir::new(config))?;
    let Some(driver) = driver.0 else { return Ok(Vec::new()) };
    driver.preview_adoption(config).await
}

/// The settings that a member keeps of the server in its data directory, if there is one.
pub async fn inherited(
    config: &Config,
    driver: OptionalDriver,
) -> Option<sempre_member::Inherited> {
    config.data_dir()?;
    // The adoption reports a server whose configuration cannot be read.
    Some(driver.0?.applications().existing_server(config).await.ok()??.inherited)
}

/// A random cluster ID. It is part of host names in certificates, so it is hexadecimal.
pub fn new_cluster_id() -> String {
    hex::encode(rand::random::<[u8; 8]>())
}

/// Refuses a member that cannot be the first of a new cluster.
pub fn check_first(config: &Config) -> Result<()> {
    refuse_existing_member(&MemberDir::new(config))?;
    crate::hooks::check(&config.hooks)?;
    if config.kind == sempre_model::MemberKind::Witness {
        bail!("the first member needs a database; add a witness later with `sempre join TOKEN`");
    }
    if config.tags.is_delayed() {
        bail!(
            "the first member becomes the primary; add a delayed standby later with `sempre join TOKEN`"
        );
    }
    Ok(())
}

/// Creates a cluster with this member as the first, and applies `changes` to its state. The daemon
/// creates or adopts the database.
///
/// Returns the generated passwords. Only the demo uses them, and no other caller prints them.
pub async fn init(
    config: &Config,
    (cluster, id): (&str, String),
    (driver, topology): (OptionalDriver, Topology),
    policy: Policy,
    changes: Vec<Change>,
) -> Result<Secrets> {
    check_new_cluster(config, (driver, topology), &policy)?;
    let set = changes.iter().filter_map(|it| match it {
        Change::SetParameters { parameters } => Some(parameters.clone()),
        _ => None,
    });
    if let Some(driver) = driver.0 {
        let set = set.flatten().filter_map(|(name, value)| Some((name, value?))).collect();
        driver.check_first_parameters(config, &set).await?;
    }
    let engine = driver.engine();
    let cluster = new_cluster((cluster, id), engine, engine.topology_for(topology))?;
    let secrets = cluster.secrets.clone();
    create(config, cluster, policy, changes).await?;
    Ok(secrets)
}

/// The identity of a new cluster, with a new CA and new secrets.
fn new_cluster((name, id): (&str, String), engine: Engine, topology: Topology) -> Result<Cluster> {
    let authority = Authority::new(name, &id)?;
    Ok(Cluster {
        name: name.to_owned(),
        id,
        engine,
        topology,
        system_identifier: None,
        major_version: None,
        ca_certificate: authority.cert_pem().to_owned(),
        ca_key: authority.key_pem().to_owned(),
        secrets: crate::secrets::generate(),
    })
}

/// Refuses a first member or a policy with which the cluster could not work.
pub fn check_new_cluster(
    config: &Config,
    (driver, topology): (OptionalDriver, Topology),
    policy: &Policy,
) -> Result<()> {
    match driver.engine().has_database() {
        true => check_first(config)?,
        false => refuse_existing_member(&MemberDir::new(config))?,
    }
    policy.validate()?;
    for net in policy.virtual_ips.iter() {
        sempre_virtual_ip::locate(net).map_err(|why| {
            let why = format!("this member cannot hold the virtual IP {net}: {why}");
            codes::BAD_POLICY_VALUE.error("no cluster was created", why)
        })?;
    }
    if let Some(why) = unsupported_topology(driver.engine(), topology, policy)
        .or_else(|| unsupported_policy(driver, policy))
    {
        return Err(codes::ENGINE_CANNOT.error("no cluster was created", why).into());
    }
    member_settings::check(driver, &config.tags, &config.parameters)
        .and_then(|_| driver.0.map_or(Ok(()), |it| it.check_member(&config.member(1))))
        .and_then(|()| {
            let topology = driver.engine().topology_for(topology);
            member_settings::check_nat(config.is_behind_nat(), topology)
        })
        .map_err(|why| codes::CONFIG_FILE.error("no cluster was created", why))?;
    Ok(())
}

/// Writes the member directory of a cluster's first member.
async fn create(
    config: &Config,
    cluster: Cluster,
    policy: Policy,
    changes: Vec<Change>,
) -> Result<()> {
    let dir = MemberDir::new(config);
    dir.create()?;
    let authority = Authority::from_pem(&cluster.ca_certificate, &cluster.ca_key)?;
    let member = config.member(1);
    let addresses = certificate_addresses(&member, &policy);
    Identity::issue_for(&authority, &config.name, &addresses, MEMBER_LIFETIME)?.save(&dir.tls())?;
    let consensus =
        RaftConsensus::open(ConsensusConfig::new(dir.record(), 1), Arc::new(NoPeers)).await?;
    consensus.form().await?;
    let (name, cluster_id, engine) = (config.name.clone(), cluster.id.clone(), cluster.engine);
    let propose = |change| consensus.propose(clock::stamp(change));
    let (cluster, policy, member) = (Box::new(cluster), Box::new(policy), Box::new(member));
    let record = propose(Change::Init { cluster, policy, member }).await?;
    // The effect of `Init` cannot change, because old logs begin with it.
    if record.feature_level < FeatureLevel::SUPPORTED {
        let (level, expect_version) = (FeatureLevel::SUPPORTED, record.version);
        propose(Change::RaiseFeatureLevel { level, expect_version }).await?;
    }
    for change in changes {
        propose(change).await?;
    }
    consensus.shutdown().await;
    // The identity is written last, because it marks the member as complete.
    let format = FeatureLevel::SUPPORTED;
    dir.set_identity(&MemberIdentity { format, name, node: 1, cluster_id, first: true, engine })?;
    Ok(())
}

/// Joins a cluster with a token. The daemon clones the database from another member, or seeds it
/// from the repository `from_backup` (empty: the only one). Returns the objects whose contents the
/// member does not get, and the members for which the cluster still waits.
pub async fn join(
    config: &Config,
    token: &JoinToken,
    from_backup: Option<String>,
) -> Result<(Vec<sempre_model::unreplicated::Unreplicated>, Option<String>)> {
    let dir = MemberDir::new(config);
    refuse_existing_member(&dir)?;
    crate::hooks::check(&config.hooks)?;
    dir.create()?;
    let key_file = dir.tls().join(JOIN_KEY_FILE);
    let JoinKey { key, request, .. } = JoinKey::for_token(&key_file, config, token)?;
    let body = serde_json::to_vec(&JoinRequest {
        secret_hash: token.secret_hash(),
        member: config.member(0),
        is_behind_nat: config.is_behind_nat(),
        memory_bytes: sempre_fs_util::total_memory_bytes()
            .filter(|_| config.kind == sempre_model::MemberKind::Data),
        request,
        from_backup,
        parameters: config.parameters.clone(),
        feature_level: FeatureLevel::SUPPORTED,
    })?;
    let what = format!("{} cannot join", config.name);
    let bytes = call_with_token(token, (METHOD_JOIN, body), &what, "token").await?;
    let answer: JoinAnswer = serde_json::from_slice(&bytes).context(
        "could not parse the answer to the join request; check the other member's version",
    )?;
    if answer.feature_level < FeatureLevel::OLDEST {
        let why = format!(
            "the cluster has feature level {}, and this sempre needs level {}",
            answer.feature_level,
            FeatureLevel::OLDEST
        );
        let next = format!(
            "Run `sempre remove {}` on a member. Upgrade sempre on every member, and join with a new token.",
            config.name
        );
        return Err(codes::REFUSED.error(what, why).next(next).into());
    }
    let identity = Identity::new(&key, &answer.certificate, &answer.ca_certificate)?;
    identity.save(&dir.tls())?;
    let JoinAnswer { feature_level: format, node, cluster_id, engine, .. } = answer;
    let name = config.name.clone();
    dir.set_identity(&MemberIdentity { format, name, node, cluster_id, first: false, engine })?;
    // A file that remains has only the key that the identity has too.
    let _ = std::fs::remove_file(key_file);
    Ok((answer.unreplicated, answer.missing_members))
}

/// The key and the certificate request of an unfinished join. By these, the cluster recognizes a
/// repeated command whose first answer was lost.
#[derive(serde::Serialize, serde::Deserialize)]
struct JoinKey {
    secret_hash: String,
    key: String,
    request: String,
}

impl JoinKey {
    /// Reads the key of an earlier attempt with this token, or stores a new one.
    fn for_token(file: &Path, config: &Config, token: &JoinToken) -> Result<Self> {
        let secret_hash = token.secret_hash();
        let earlier = read_json::<Self>(file).ok().flatten();
        if let Some(earlier) = earlier.filter(|it| it.secret_hash == secret_hash) {
            return Ok(earlier);
        }
        let (key, request) = create_request(&config.name)?;
        let new = Self { secret_hash, key, request };
        write_json(file, &new)?;
        Ok(new)
    }
}

/// Calls the members that a token names, until one answers. For the advice in errors, `issuer` is
/// the command that creates such a token.
async fn call_with_token(
    token: &JoinToken,
    (method, body): (&str, Vec<u8>),
    what: &str,
    issuer: &str,
) -> Result<Bytes> {
    let (mut tried, mut foreign) = (Vec::new(), false);
    for (host, port) in token.hosts() {
        let (address, body) = ((host.as_str(), port), Bytes::from(body.clone()));
        let called =
            call_unauthenticated(address, &token.ca_fingerprint, method, body, JOIN_WITHIN);
        let failure = match called.await {
            Ok(bytes) => return Ok(bytes),
            Err(failure) => failure,
        };
        if let UnauthenticatedCallError::Answered { error, .. } = &failure
            && let Some((code, why)) = error.refusal()
        {
            let error = code.error(what, why);
            return Err(match code {
                codes::REFUSED => error.next("Remove the cause, then repeat the command."),
                codes::TOKEN_UNKNOWN | codes::TOKEN_USED => {
                    error.next(format!("Create a new token with `sempre {issuer}` on a member."))
                }
                _ => error,
            }
            .into());
        }
        foreign |= matches!(failure, UnauthenticatedCallError::OtherCluster { .. });
        tried.push(failure.to_string());
    }
    let what = format!("{what}: no address in the token answered");
    let next = "Check that `sempre run` is running on these members, and that their peer port is reachable.";
    let error = match foreign {
        true => codes::PEER_REFUSED.error(what, tried.join("\n")).next(format!(
            "Create a new token on a member of the intended cluster: `sempre {issuer}`. A \
                 token from before `sempre rotate` is no longer valid."
        )),
        false => codes::UNREACHABLE.error(what, tried.join("\n")).next(next),
    };
    Err(error.into())
}

fn refuse_existing_member(dir: &MemberDir) -> Result<()> {
    refuse_left(dir)?;
    let Some(member_identity) = dir.identity()? else { return Ok(()) };
    let what = format!("{} already holds member {}", dir.root().display(), member_identity.name);
    let why = format!("the member belongs to cluster {}", member_identity.cluster_id);
    let next = "Start it with `sempre run`, or choose another `dir` in the config file.";
    Err(codes::MEMBER_EXISTS.error(what, why).next(next).into())
}

/// The Raft transport of a cluster with one member.
pub(crate) struct NoPeers;

#[async_trait::async_trait]
impl Transport for NoPeers {
    async fn call(
        &self,
        to: NodeId,
        _: CallKind,
        _: Vec<u8>,
        _: Duration,
    ) -> Result<Vec<u8>, TransportError> {
        Err(TransportError::Unreachable { to, why: "there is only one member".into() })
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn join_key_of_release_0_4_0_keeps_every_field() {
        sempre_test_support::released::assert_state_file::<super::JoinKey>("c1b24fc4", "join-key");
    }
}
