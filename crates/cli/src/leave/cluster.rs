//! The steps of `sempre leave` that ask or change the cluster.

use super::{LAST_COMMITS, refused};
use crate::{
    cluster::{
        config::ServerSettings,
        removal,
        wait::{self, Limit, Poll, Wait},
    },
    connect::{self, GlobalOptions},
    terminal::{Progress, fail::Fail},
};
use sempre_agent::setup::was_removed;
use sempre_api::{Status, access::secrets::MASK, status::ClusterPhase};
use sempre_engine::member_settings::Parameters;
use sempre_member::{Config, MemberDir};
use sempre_model::MemberId;
use std::{collections::BTreeMap, time::Duration};

/// How long the archivers may take to catch up, or a removed member to stop.
const WAIT_LIMIT: Duration = Duration::from_secs(120);
/// The position of the primary in a status is at most this old.
const POSITION_AGE: Duration = Duration::from_secs(1);
/// Without a quorum, no member can be removed.
const WITHOUT_QUORUM: &str = "The cluster has no quorum, so start the other members first. If they are lost permanently, \
     stop this agent, run `sempre recover`, start the agent, and repeat the command.";

/// What the cluster knows of a member that may leave.
pub struct Membership {
    /// The cluster continues without this member.
    pub is_copy: bool,
    pub parameters: Parameters,
    pub hba: Vec<String>,
    /// The name and the location of each repository of a cluster that ends.
    pub repositories: Vec<(String, String)>,
    pub notes: Vec<String>,
}

impl Membership {
    /// Asks the member's agent. A removed member has none, so its stored state is read.
    pub async fn read(global: &GlobalOptions, config: &Config) -> Result<Self, Fail> {
        let (name, dir) = (&config.name, MemberDir::new(config));
        if was_removed(&dir) {
            return Self::of_removed(&dir).await;
        }
        let client = connect::private_client(global)?;
        let status = client.status().await.ok().filter(|it| it.answered_by == *name);
        let status = status.ok_or_else(|| {
            let next = "Start it with `systemctl start sempre`, and repeat the command. Only the cluster \
                 knows whether these data are current.";
            refused(format!("the agent of {name} does not answer"), next)
        })?;
        let is_copy = is_copy(&status, name)?;
        let ServerSettings { parameters, hba } = ServerSettings::of(&client).await?;
        if parameters.values().chain(&hba).any(|text| text.contains(MASK)) {
            let why = "this token may not read the secrets in the configuration";
            return Err(refused(why, "Run the command as root, without SEMPRE_ACCESS_TOKEN."));
        }
        let (mut repositories, mut notes) = (Vec::new(), Vec::new());
        if is_copy {
            notes = client.removal_effects(name).await.unwrap_or_default();
        } else {
            let own = status.repositories.iter().map(|it| (it.name.clone(), it.place.clone()));
            let copies = status.copies.iter().map(|it| (it.name.clone(), it.place.clone()));
            repositories = Vec::from_iter(own.chain(copies));
            if !repositories.is_empty() {
                notes.push("nothing is backed up, archived or copied any more".into());
                notes.push(format!("{LAST_COMMITS}; to prevent that, stop the applications first"));
            }
            if !status.virtual_ips.is_empty() {
                notes.push("the virtual IPs are gone".into());
            }
        }
        Ok(Self { is_copy, parameters, hba, repositories, notes })
    }

    async fn of_removed(dir: &MemberDir) -> Result<Self, Fail> {
        let state = super::database::stopped_state(dir, || async {}).await?;
        let (repositories, notes) = (Vec::new(), Vec::new());
        Ok(Self {
            is_copy: true,
            parameters: state.parameters,
            hba: state.hba,
            repositories,
            notes,
        })
    }
}

/// Whether the cluster continues without the member. Fails if the member may not leave.
fn is_copy(status: &Status, name: &MemberId) -> Result<bool, Fail> {
    let others = status.members.iter().filter(|it| it.name != *name).map(|it| it.name.as_str());
    let others = Vec::from_iter(others).join(", ");
    let is_primary = status.primary.as_ref() == Some(name);
    if is_primary && !others.is_empty() {
        let why = format!("{name} is the primary, and the cluster has other members: {others}");
        let next = match status.raft.quorum {
            true => {
                "Run `sempre leave` on each of them first, or `sempre remove MEMBER`. To keep the cluster, run `sempre switchover` first."
            }
            false => WITHOUT_QUORUM,
        };
        return Err(refused(why, next));
    }
    if others.is_empty() && status.site.as_ref().is_some_and(|it| it.other.is_some()) {
        let next = "Shut the standby site down, and run `sempre site remove` on the primary site.";
        return Err(refused("the cluster has another site", next));
    }
    let is_serving = match others.is_empty() {
        true => {
            let runs = status.members.iter().all(|it| it.database.is_some());
            is_primary && runs && status.phase == ClusterPhase::Serving
        }
        // This member may have commits that no other one has.
        false => status.has_serving_primary() || status.has_writable_source(),
    };
    if !is_serving || status.in_place.is_some() {
        let why = "the cluster has no primary that serves, or is being restored";
        let next = match status.raft.quorum || others.is_empty() {
            true => "Read `sempre status`, and repeat the command when it serves.",
            false => WITHOUT_QUORUM,
        };
        return Err(refused(why, next));
    }
    Ok(!others.is_empty())
}

/// Waits until each repository has the commits from before this call.
pub async fn wait_for_archives(global: &GlobalOptions) -> Result<(), Fail> {
    let client = connect::private_client(global)?;
    let status = client.status().await?;
    if status.repositories.is_empty() || !status.engine.capabilities().log_archive {
        return Ok(());
    }
    let _progress = Progress::start("waiting for the archive");
    tokio::time::sleep(POSITION_AGE).await;
    let (mut goals, mut behind) = (BTreeMap::new(), status.repositories[0].name.clone());
    let check = async |status: Status| {
        for repository in status.repositories {
            let name = repository.name;
            let goal =
                repository.primary_position.map(|it| *goals.entry(name.clone()).or_insert(it));
            if repository.archive.zip(goal).is_none_or(|(it, goal)| it.flushed < goal) {
                behind = name;
                return Ok(None);
            }
        }
        Ok(Some(()))
    };
    let done = Wait::new(&client, Limit::Total(WAIT_LIMIT)).until_status(0, check).await?;
    done.ok_or_else(|| {
        wait::too_long(format!("nothing was done, because repository {behind} lacks commits")).next(
            format!(
                "Read `sempre status`, and repeat the command. To leave without these commits in \
                 the backups, save the output of `sempre --json backup key --repository {behind}`, \
                 and run `sempre backup detach {behind}`."
            ),
        )
    })
}

/// Removes this member from the cluster, and waits until it has stopped by itself.
pub async fn remove_member(config: &Config) -> Result<(), Fail> {
    let (name, dir) = (&config.name, MemberDir::new(config));
    if was_removed(&dir) {
        return Ok(());
    }
    let status = connect::client_of(config)?.status().await?;
    // This member's agent may stop before it has answered.
    let mut others = dir.members();
    others.retain(|it| it.name != *name);
    others.sort_by_key(|it| status.primary.as_ref() != Some(&it.name));
    let mut asked = config.clone();
    if let Some(other) = others.into_iter().next() {
        asked.addresses = other.paths.iter().map(|path| path.host.clone()).collect();
        asked.listen_addresses.clear();
        (asked.name, asked.ports) = (other.name, other.ports);
    }
    let client = connect::client_of(&asked)?;
    if status.members.iter().any(|it| it.name == *name) {
        eprintln!("{}", removal::remove(&client, name, false).await?.message);
    }
    let has_stopped = async || Ok(Poll::from(was_removed(&dir).then_some(())));
    let done = Wait::new(&client, Limit::Total(WAIT_LIMIT)).until(has_stopped).await?;
    done.ok_or_else(|| {
        wait::too_long(format!("{name} was removed, but has not stopped yet"))
            .next("Repeat the command when it has.")
    })
}
