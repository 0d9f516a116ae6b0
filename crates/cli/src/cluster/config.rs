//! `sempre config`: shows and changes the cluster-wide configuration.

mod changes;
mod export;
mod file;
mod from_file;
pub mod hba;
mod plan;
#[cfg(test)]
mod tests;

use crate::{
    arguments::{ConfigTask, cluster::HbaTask},
    connect::GlobalOptions,
    member,
    terminal::{self, fail::Fail, output},
};
use changes::Changes;
use file::ConfigFile;
use plan::{Omitted, Plan};
use sempre_api::{
    Action, Client, apply_policy_changes, policy_edit::patroni::weakened_guarantees, render,
};
use sempre_model::{ClusterState, Engine, Policy};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Value, json};
use std::{collections::BTreeMap, io::Write, process::Command, time::Duration};

/// Timeout of the request for the cluster's engine.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(5);

/// The response of `/v1/config`.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct ClusterConfig {
    policy: Policy,
    parameters: BTreeMap<String, String>,
    hba: Vec<String>,
    pending_restart: BTreeMap<String, Vec<String>>,
    #[serde(default)]
    member_parameters: BTreeMap<String, Vec<String>>,
}

impl ClusterConfig {
    /// A cluster state with this configuration and nothing else.
    pub fn state(&self) -> ClusterState {
        let Self { policy, parameters, hba, .. } = self.clone();
        ClusterState { policy, parameters, hba, ..ClusterState::default() }
    }
}

/// The part of `/v1/config` that configures the database servers.
#[derive(Deserialize)]
pub struct ServerSettings {
    /// The database parameters.
    pub parameters: BTreeMap<String, String>,
    /// The client rules of `pg_hba.conf`.
    pub hba: Vec<String>,
}

impl ServerSettings {
    /// Asks a member.
    pub async fn of(client: &Client) -> Result<Self, Fail> {
        parse(&client.config().await?)
    }
}

/// Runs the command.
pub async fn run(global: &GlobalOptions, task: ConfigTask) -> Result<(), Fail> {
    let client = global.client()?;
    match task {
        ConfigTask::Show => {
            let document = client.config().await?;
            print_config(global, &document)
        }
        ConfigTask::Set { changes } => set(global, &client, &changes).await,
        ConfigTask::Hba { task } => hba::run(global, &client, task.unwrap_or(HbaTask::List)).await,
        ConfigTask::Edit => edit(global, &client).await,
        ConfigTask::Apply { file, dry_run, yes } => {
            from_file::apply(global, &client, &file, dry_run, yes).await
        }
        ConfigTask::Export => from_file::export(global, &client).await,
    }
}

/// Parses the response of `/v1/config`.
pub fn read(document: &Value) -> Result<ClusterConfig, Fail> {
    parse(document)
}

fn parse<T: DeserializeOwned>(document: &Value) -> Result<T, Fail> {
    T::deserialize(document).map_err(|error| {
        Fail::coded(
            sempre_api::codes::BAD_ANSWER,
            "cannot parse the cluster configuration",
            error.to_string(),
        )
    })
}

fn print_config(global: &GlobalOptions, document: &Value) -> Result<(), Fail> {
    if global.json {
        output::print_json(document);
        return Ok(());
    }
    let current = read(document)?;
    let mut text = render::render_config(&current.state(), terminal::colours(), terminal::width());
    for (name, parameters) in &current.member_parameters {
        text += &format!("{name} overrides {} in its config file\n", parameters.join(", "));
    }
    for (name, parameters) in &current.pending_restart {
        text += &format!(
            "{name} needs a restart to apply {} (`sempre restart {name}`)\n",
            parameters.join(", ")
        );
    }
    output::print(&text);
    Ok(())
}

/// The cluster's engine; `None` if the member is too old to name it.
async fn engine(client: &Client) -> Result<Option<Engine>, Fail> {
    let document: Value = client.get("/patroni", ENGINE_TIMEOUT).await?;
    Ok(Engine::deserialize(&document["sempre"]["engine"]).ok())
}

async fn set(global: &GlobalOptions, client: &Client, arguments: &[String]) -> Result<(), Fail> {
    let pairs = arguments.iter().map(|text| member::pair(text)).collect::<Result<Vec<_>, _>>()?;
    let current = read(&client.config().await?)?;
    let changes = Changes::read(pairs, engine(client).await?, &current.parameters)?;
    let mut actions = Vec::new();
    if !changes.parameters.is_empty() {
        actions.push(Action::SetParameters(changes.parameters));
    }
    if !changes.policy.is_empty() {
        actions.push(Action::SetPolicy(changes.policy));
    }
    apply(global, client, &current.policy, actions, &changes.ignored).await
}

/// Applies all actions or none, and reports what was ignored or weakened.
async fn apply(
    global: &GlobalOptions,
    client: &Client,
    policy: &Policy,
    actions: Vec<Action>,
    ignored: &BTreeMap<String, String>,
) -> Result<(), Fail> {
    let mut warnings = Vec::new();
    for action in &actions {
        if let Action::SetPolicy(changes) = action {
            let changed = apply_policy_changes(policy, changes)
                .map_err(|error| member::policy_error(&error))?;
            warnings = weakened_guarantees(policy, &changed);
        }
    }
    let is_unchanged = actions.is_empty();
    let mut document = match is_unchanged {
        true => client.config().await?,
        false => client.act_as(&Action::Together(actions)).await?,
    };
    if global.json {
        if !ignored.is_empty() {
            document["ignored"] = json!(ignored);
        }
        if !warnings.is_empty() {
            document["warnings"] = json!(warnings);
        }
        output::print_json(&document);
        return Ok(());
    }
    ignored.iter().for_each(|(key, reason)| eprintln!("ignored {key}: {reason}"));
    warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
    if is_unchanged {
        eprintln!("no changes");
        return Ok(());
    }
    output::print("changed\n");
    document["message"].as_str().into_iter().for_each(|message| eprintln!("{message}"));
    // Whether a change needs a restart is known only after the members have loaded it.
    eprintln!(
        "`sempre config show` shows the configuration; `sempre status` shows pending restarts"
    );
    Ok(())
}

async fn edit(global: &GlobalOptions, client: &Client) -> Result<(), Fail> {
    let (current, engine) = (read(&client.config().await?)?, engine(client).await?);
    let engine = engine.unwrap_or_default();
    let mut file = ConfigFile::parse(&in_editor(&export::for_editor(&current, engine))?, engine)?;
    if file.webhooks.is_some() {
        let why = "the editor does not change webhooks";
        return Err(Fail::usage(file::UNCHANGED, why, "Use `sempre webhook add NAME URL`."));
    }
    file.hba.get_or_insert_default();
    file.parameters.get_or_insert_default();
    let plan = Plan::new(&current, &file, engine, Omitted::Keep)?;
    apply(global, client, &current.policy, plan.actions, &BTreeMap::new()).await
}

fn in_editor(text: &str) -> Result<String, Fail> {
    let failed = |why: String| Fail::new("the configuration was not edited", why, "");
    let mut file = tempfile::Builder::new()
        .prefix("sempre-config-")
        .suffix(".toml")
        .tempfile()
        .map_err(|error| failed(error.to_string()))?;
    file.write_all(text.as_bytes()).map_err(|error| failed(error.to_string()))?;
    let named = ["VISUAL", "EDITOR"].into_iter().find_map(|name| std::env::var(name).ok());
    let editor = named.filter(|name| !name.trim().is_empty()).unwrap_or_else(|| "vi".into());
    // Use a shell, because the variable may contain arguments.
    let status = Command::new("sh")
        .arg("-c")
        .arg(format!("{editor} \"$1\""))
        .arg("sh")
        .arg(file.path())
        .status()
        .map_err(|error| failed(format!("cannot run `{editor}`: {error}")))?;
    if !status.success() {
        return Err(failed(format!("`{editor}` failed with {status}")));
    }
    sempre_fs_util::read_input(file.path()).map_err(|error| failed(error.to_string()))
}
