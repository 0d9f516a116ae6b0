//! `init --standby-of`, which creates the standby site of an existing cluster or server.

use super::{call_with_token, check_first, check_new_cluster, create, new_cluster, new_cluster_id};
use crate::peer::{PairAnswer, PairRequest, PrimarySite, SITE_DESCRIBE, SITE_PAIR};
use anyhow::{Context, Result};
use sempre_api::codes;
use sempre_engine::OptionalDriver;
use sempre_member::{Config, MemberDir};
use sempre_model::{
    FeatureLevel, Member, MemberId, MemberKind, Path, Policy, Tags, Topology,
    cluster_state::Cluster,
    command::Change,
    member::Ports,
    site::{SiteChange, SiteDescription},
};
use sempre_net::{Authority, SiteToken};
use serde::de::DeserializeOwned;

const WHAT: &str = "no cluster was created";
/// The name of an unmanaged server, as a site and as a member.
const SOURCE: &str = "source";

async fn call<A: DeserializeOwned>(
    config: &Config,
    (name, token): (&str, &SiteToken),
    method: &str,
) -> Result<A> {
    let body = serde_json::to_vec(&PairRequest {
        secret_hash: token.0.secret_hash(),
        name: name.to_owned(),
        member: config.member(1),
        feature_level: FeatureLevel::SUPPORTED,
    })?;
    let answer = call_with_token(&token.0, (method, body), WHAT, "site token").await?;
    serde_json::from_slice(&answer).context("could not parse the primary site's answer")
}

/// Asks which cluster issued the token. The token stays valid.
pub async fn primary_site(config: &Config, name: &str, token: &SiteToken) -> Result<PrimarySite> {
    check_first(config)?;
    call(config, (name, token), SITE_DESCRIBE).await
}

/// Redeems the token, and creates the cluster `name` with this member as the first. The daemon
/// clones the database. Everything that can be refused here is checked before the token is used.
pub async fn init(
    config: &Config,
    (name, token): (&str, &SiteToken),
    primary: &PrimarySite,
    (driver, policy): (OptionalDriver, Policy),
) -> Result<()> {
    check_new_cluster(config, (driver, Topology::Standbys), &policy)?;
    Authority::new(name, &new_cluster_id())?;
    if let Some(major) = primary.major_version {
        driver.required()?.check_major_version(config, major).map_err(|error| {
            let why = format!("this member lacks the major version of {}: {error:#}", primary.name);
            let next = "Install the primary site's version, and set `bin_dir` to its binaries.";
            codes::WRONG_VERSION.error(WHAT, why).next(next)
        })?;
    }
    prepare_directory(config)?;
    let PairAnswer { id, cluster, other } = call(config, (name, token), SITE_PAIR).await?;
    let begin = SiteChange::BeginStandby { id, other, unmanaged: None };
    let cluster = Cluster { name: name.to_owned(), ..cluster };
    create(config, cluster, policy, vec![begin.into()])
        .await
        .context("the token is used; run `sempre site remove` at the primary site, and begin again")
}

/// Creates the cluster `name` as the standby site of the unmanaged server that `uri` names. Returns
/// notes for the user.
pub async fn init_unmanaged(
    config: &Config,
    (name, uri): (&str, &str),
    (driver, policy): (OptionalDriver, Policy),
) -> Result<Vec<String>> {
    check_new_cluster(config, (driver, Topology::Standbys), &policy)?;
    let source_name = MemberId::new(SOURCE)?;
    if config.name == source_name {
        let why = format!("the name `{SOURCE}` stands for the unmanaged server");
        return Err(codes::MEMBER_EXISTS.error(WHAT, why).next("Choose another name.").into());
    }
    let cluster = new_cluster((name, new_cluster_id()), driver.engine(), Topology::Standbys)?;
    prepare_directory(config)?;
    let source = driver.required()?.prepare_source(config, uri, &cluster.secrets).await?;
    let member = Member {
        name: source_name.clone(),
        node: 0,
        kind: MemberKind::Data,
        paths: vec![Path { host: source.host }],
        ports: Ports { database: source.port, ..Ports::default() },
        zone: None,
        tags: Tags::default(),
        own_certificate: false,
    };
    let members = [(source_name, member)].into();
    let other = SiteDescription {
        epoch: 1,
        version: 0,
        name: SOURCE.into(),
        members,
        settings: source.settings,
        ..Default::default()
    };
    let (system_identifier, major_version) = (source.system_identifier, source.major_version);
    let begin =
        SiteChange::BeginStandby { id: cluster.id.clone(), other, unmanaged: Some(source.server) };
    let changes = vec![Change::Identify { system_identifier, major_version }, begin.into()];
    create(config, cluster, policy, changes).await?;
    Ok(source.notes)
}

/// Creates the member directory, unless the data directory is in use.
fn prepare_directory(config: &Config) -> Result<()> {
    let dir = MemberDir::new(config);
    if std::fs::read_dir(dir.data())
        .is_ok_and(|mut all| all.any(|entry| entry.is_ok_and(|e| e.file_name() != "lost+found")))
    {
        let why = format!("the data directory {} is not empty", dir.data().display());
        let next = "A standby site clones the primary site. Move that directory away, or set `data_dir` to an empty one.";
        return Err(codes::FOREIGN_DATA.error(WHAT, why).next(next).into());
    }
    dir.create()?;
    Ok(())
}
