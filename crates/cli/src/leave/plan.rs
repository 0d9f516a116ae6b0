//! The plan of `sempre leave`: who may leave, where the data go, and how far the command has come.

use super::{cluster::Membership, database::key_file, files, list, refused, unfinished};
use crate::{connect::GlobalOptions, engines, service, terminal::fail::Fail};
use sempre_api::codes;
use sempre_engine::{
    departure::{Departure, Handback, PackagedServer, Request},
    member_settings::{self, Parameters},
};
use sempre_member::{
    Config, Inherited, MemberDir,
    member_dir::{read_json, write_json},
};
use sempre_model::{Engine, MemberKind};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// The last step that is complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    Planned,
    /// The member has stopped, and its database needs nothing of sempre.
    Detached,
    /// The data and the configuration files are in place.
    Configured,
    /// The package's service runs.
    Started,
}

/// The steps of a member that leaves.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    pub stage: Stage,
    pub engine: Engine,
    /// The cluster continues without this member.
    pub is_copy: bool,
    pub parameters: Parameters,
    pub package: Option<PackagedServer>,
    /// The data directory of the stand-alone server.
    pub data_dir: PathBuf,
    pub handback: Handback,
    /// The name and the location of each repository of a cluster that ends.
    pub repositories: Vec<(String, String)>,
    pub notes: Vec<String>,
}

/// The error for a database whose servers depend on each other.
fn unsupported(what: &str) -> Fail {
    let why = format!("{what} cannot become a stand-alone server in place");
    let next = "Dump the data through the read-write port, and load them into a new server. Then stop the members.";
    Fail::coded(codes::ENGINE_CANNOT, "nothing was done", why).next(next)
}

pub fn departure(engine: Engine) -> Result<&'static dyn Departure, Fail> {
    let Some(driver) = engines::driver(engine).0 else {
        let next = "Save the output of `sempre --json backup key`, and disable sempre.service.";
        return Err(refused(sempre_engine::NO_DATABASE, next));
    };
    driver.departure().ok_or_else(|| unsupported(&format!("a member of {}", engine.name())))
}

/// Root acts on the plan, so it is not in the member directory, which belongs to another user.
fn file(global: &GlobalOptions) -> PathBuf {
    global.config.with_added_extension("leave")
}

impl Plan {
    /// Checks that the member may leave. Changes nothing.
    pub async fn new(global: &GlobalOptions, config: &Config) -> Result<Self, Fail> {
        let failed = |error: anyhow::Error| Fail::agent("nothing was done", &error);
        let (name, dir) = (&config.name, MemberDir::new(config));
        let Some(identity) = dir.identity().map_err(|it| failed(it.into()))? else {
            let why = format!("{} holds no member", dir.root().display());
            return Err(refused(why, "Check --config."));
        };
        let (engine, departure) = (identity.engine, departure(identity.engine)?);
        if config.kind == MemberKind::Witness {
            let next = format!("Run `sempre remove {name}`, and disable sempre.service.");
            return Err(refused("a witness has no database to give back", next));
        }
        let Membership { is_copy, parameters, hba, repositories, mut notes } =
            Membership::read(global, config).await?;
        let data = dir.data();
        // An interrupted clone has marked its directory as incomplete.
        let is_vacant = sempre_fs_util::is_vacant(&data).unwrap_or(true);
        if is_vacant || !data.join(engine.capabilities().data_file).exists() {
            let next = format!("Run `sempre remove {name}`, and disable sempre.service.");
            return Err(refused(format!("{} has no database", data.display()), next));
        }
        let own = member_settings::check(engines::driver(engine), &config.tags, &config.parameters);
        let own = own.map_err(|why| refused(why, "Correct the config file."))?;
        let parameters = member_settings::merge(&parameters, &own);
        let package = match service::uses_unit(global) {
            true => choose(service::replaced_servers(config, engine).await?)?,
            false => None,
        };
        let packaged = package.as_ref().map(|it| it.data_dir.clone());
        let links = files::links(&data);
        let data_dir = packaged.filter(|to| files::can_move(&data, to)).unwrap_or(data);
        let inherited = Inherited::read(config).map_err(|it| failed(it.into()))?;
        let request = Request {
            config,
            inherited: &inherited,
            parameters: &parameters,
            hba: &hba,
            package: package.as_ref(),
            data_dir: &data_dir,
            is_copy,
        };
        let handback = departure.plan(&request).await.map_err(failed)?;
        let ports = config.ports;
        notes.push(format!(
            "the ports {} and {} close; clients of this machine must use port {}",
            ports.read_write, ports.read_only, ports.database
        ));
        if links.iter().chain([&data_dir]).any(|it| it.starts_with(dir.root())) {
            notes.push(format!("do not remove {}: data stay in it", dir.root().display()));
        }
        if !config.repository.is_empty() {
            notes.push("this machine stops serving its repositories; their files stay".into());
        }
        notes.extend(handback.notes.iter().cloned());
        let stage = Stage::Planned;
        Ok(Self {
            stage,
            engine,
            is_copy,
            parameters,
            package,
            data_dir,
            handback,
            repositories,
            notes,
        })
    }

    /// The plan of a member that has begun to leave.
    pub fn read(global: &GlobalOptions) -> Result<Self, Fail> {
        let file = file(global);
        let missing = || unfinished(format!("its plan, {}, is missing", file.display()));
        read_json(&file).map_err(unfinished)?.ok_or_else(missing)
    }

    /// Stores the plan with this stage.
    pub fn reach(&mut self, global: &GlobalOptions, stage: Stage) -> Result<(), Fail> {
        self.stage = stage;
        write_json(&file(global), &*self).map_err(unfinished)
    }

    /// The steps in words.
    pub fn steps(&self, config: &Config, starts: bool) -> Vec<String> {
        let (name, data) = (&config.name, MemberDir::new(config).data());
        let mut all = Vec::new();
        all.extend(
            self.is_copy.then(|| format!("remove {name} from the cluster, which continues")),
        );
        if !self.repositories.is_empty() {
            all.push("wait until the repositories have all commits so far".into());
        }
        all.push(format!("stop {name} and its database, and keep the agent from starting again"));
        all.extend(self.repositories.iter().map(|(name, place)| {
            format!("save the key of {place} in {}", key_file(config, name).display())
        }));
        all.extend(self.handback.steps.iter().cloned());
        all.extend(self.handback.edits.iter().map(|edit| match edit.appends {
            true => format!("add settings to {}", edit.path.display()),
            false => {
                format!("write {}; an old file is kept as *.{}", edit.path.display(), files::KEPT)
            }
        }));
        if self.data_dir != data {
            let (from, to) = (data.display(), self.data_dir.display());
            all.push(format!("move {from} to {to}; an old directory is kept as *.{}", files::KEPT));
        }
        all.extend(self.package.iter().map(|it| match starts {
            true => format!("enable and start {}.service", it.unit),
            false => format!("keep {}.service blocked, because the data are a copy", it.unit),
        }));
        all
    }

    /// The settings that differ afterwards, and what else changes.
    pub fn effects(&self) -> String {
        let shown = |value: &Option<String>| {
            value.as_ref().map_or("the default".to_owned(), |it| format!("{it:?}"))
        };
        let settings = self.handback.differences.iter();
        let settings: Vec<_> = settings
            .map(|it| format!("{}: {} instead of {}", it.name, shown(&it.after), shown(&it.before)))
            .collect();
        let heading = match settings.is_empty() {
            true => "No setting differs from the server's own configuration.",
            false => "These settings differ from the server's own configuration:",
        };
        format!("{heading}\n{}Afterwards:\n{}", list(&settings), list(&self.notes))
    }
}

/// The first packaged server that can run the data.
fn choose(servers: Vec<PackagedServer>) -> Result<Option<PackagedServer>, Fail> {
    let objection = servers.first().and_then(|it| it.objection.clone());
    match (servers.into_iter().find(|it| it.objection.is_none()), objection) {
        (None, Some(why)) => Err(refused(why, "Then repeat the command.")),
        (chosen, _) => Ok(chosen),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn plan_of_release_0_4_0_keeps_every_field() {
        sempre_test_support::released::assert_state_file::<super::Plan>("c1b24fc4", "leave-plan");
    }
}
