//! `sempre config`: shows and changes the cluster-wide configuration.

mod changes;
pub mod hba;

use crate::{
    arguments::{ConfigTask, cluster::HbaTask},
    connect::GlobalOptions,
    member,
    terminal::{self, fail::Fail, output},
};
use changes::{Changes, Parameters};
use sempre_api::{
    Action, Client, apply_policy_changes,
    policy_edit::{patroni::weakened_guarantees, policy_pairs},
    render,
};
use sempre_model::{ClusterState, Engine, Policy};
use serde::Deserialize;
use serde_json::{Value, json};
use std::{collections::BTreeMap, io::Write, process::Command, time::Duration};

/// Timeout of the request for the cluster's engine.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(5);

/// The response of `/v1/config`.
#[derive(Clone, Debug, Deserialize)]
struct ClusterConfig {
    policy: Policy,
    parameters: BTreeMap<String, String>,
    hba: Vec<String>,
    pending_restart: BTreeMap<String, Vec<String>>,
    #[serde(default)]
    member_parameters: BTreeMap<String, Vec<String>>,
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
    }
}

fn read(document: &Value) -> Result<ClusterConfig, Fail> {
    serde_json::from_value(document.clone()).map_err(|error| {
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
    let record = ClusterState {
        policy: current.policy,
        parameters: current.parameters,
        hba: current.hba,
        ..ClusterState::default()
    };
    let mut text = render::render_config(&record, terminal::colours(), terminal::width());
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
        false => client.act(&Action::Together(actions)).await?.data,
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

/// The document that `sempre config edit` presents. It is TOML because TOML allows comments.
#[derive(Debug, Deserialize, PartialEq)]
#[serde(deny_unknown_fields)]
struct Edited {
    #[serde(default)]
    hba: Vec<String>,
    #[serde(default)]
    policy: BTreeMap<String, toml::Value>,
    #[serde(default, alias = "postgresql", alias = "mariadb", alias = "mysql", alias = "mongodb")]
    parameters: toml::Table,
}

fn as_toml(current: &ClusterConfig, engine: Engine) -> String {
    let quoted = |text: &str| toml::Value::String(text.to_owned()).to_string();
    let mut text = String::from(
        "# Cluster-wide configuration. Save and exit to apply your changes.\n\
         # PostgreSQL only: client lines of pg_hba.conf. If empty, each member uses its own file.\nhba = [\n",
    );
    for line in &current.hba {
        text += &format!("  {},\n", quoted(line));
    }
    text += "]\n\n[policy]\n";
    for (key, value) in policy_pairs(&current.policy) {
        text += &format!("{key} = {}\n", quoted(&value));
    }
    text += &format!("\n[{}]\n", engine.capabilities().key);
    for (name, value) in &current.parameters {
        text += &format!("{} = {}\n", quoted(name), quoted(value));
    }
    text
}

fn plain(value: &toml::Value) -> String {
    match value {
        toml::Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Collects the parameters of a table. TOML reads `auto_explain.log_analyze = true` as a table
/// within a table, and Patroni keeps all parameters in a table named `parameters`.
fn flatten(table: &toml::Table, path: &str, parameters: &mut Parameters) {
    for (name, value) in table {
        match value {
            toml::Value::Table(inner) if path.is_empty() && name == "parameters" => {
                flatten(inner, path, parameters);
            }
            toml::Value::Table(inner) => flatten(inner, &format!("{path}{name}."), parameters),
            value => {
                parameters.insert(format!("{path}{name}"), Some(plain(value)));
            }
        }
    }
}

/// The actions that turn the current configuration into the edited one.
fn differences(current: &ClusterConfig, edited: &Edited) -> Vec<Action> {
    let mut actions = Vec::new();
    let before: BTreeMap<_, _> = policy_pairs(&current.policy).into_iter().collect();
    let policy: Vec<(String, String)> = edited
        .policy
        .iter()
        .map(|(key, value)| (key.clone(), plain(value)))
        .filter(|(key, value)| before.get(key.as_str()) != Some(value))
        .collect();
    let mut parameters: Parameters =
        current.parameters.keys().map(|name| (name.clone(), None)).collect();
    flatten(&edited.parameters, "", &mut parameters);
    parameters.retain(|name, value| current.parameters.get(name) != value.as_ref());
    if !parameters.is_empty() {
        actions.push(Action::SetParameters(parameters));
    }
    if edited.hba != current.hba {
        actions.push(Action::SetHba(edited.hba.clone()));
    }
    if !policy.is_empty() {
        actions.push(Action::SetPolicy(policy));
    }
    actions
}

async fn edit(global: &GlobalOptions, client: &Client) -> Result<(), Fail> {
    let current = read(&client.config().await?)?;
    let text = in_editor(&as_toml(&current, engine(client).await?.unwrap_or_default()))?;
    let invalid = |why| Fail::usage("nothing was changed", why, "Run `sempre config edit` again.");
    sempre_member::check_nesting(&text).map_err(invalid)?;
    let edited: Edited = toml::from_str(&text).map_err(|error| invalid(error.to_string()))?;
    apply(global, client, &current.policy, differences(&current, &edited), &BTreeMap::new()).await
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

#[cfg(test)]
mod tests {
    use super::*;

    fn current() -> ClusterConfig {
        ClusterConfig {
            policy: Policy::default(),
            parameters: [("work_mem".to_owned(), "64MB".to_owned())].into(),
            hba: vec!["host all \"a b\" all scram-sha-256".into()],
            pending_restart: BTreeMap::new(),
            member_parameters: BTreeMap::new(),
        }
    }

    #[test]
    fn unedited_document_yields_no_actions() {
        let edited: Edited = toml::from_str(&as_toml(&current(), Engine::Mariadb)).unwrap();
        assert_eq!(differences(&current(), &edited), []);
    }

    #[test]
    fn edits_become_actions() {
        let text = as_toml(&current(), Engine::Postgresql)
            .replace("\"work_mem\" = \"64MB\"", "max_connections = 200")
            .replace("strict = \"false\"", "strict = true");
        let edited: Edited = toml::from_str(&text).unwrap();
        assert_eq!(
            differences(&current(), &edited),
            [
                Action::SetParameters(
                    [
                        ("max_connections".to_owned(), Some("200".to_owned())),
                        ("work_mem".to_owned(), None)
                    ]
                    .into()
                ),
                Action::SetPolicy(vec![("strict".into(), "true".into())]),
            ]
        );
    }

    #[test]
    fn every_table_name_holds_parameters() {
        for table in ["parameters", "postgresql", "mariadb", "mysql"] {
            let edited: Edited = toml::from_str(&format!("[{table}]\na = 1")).unwrap();
            assert!(edited.parameters.contains_key("a"), "{table}");
        }
    }

    #[test]
    fn nested_tables_are_parameters() {
        let text = "[postgresql]\na.b = 1\n[postgresql.parameters]\nwork_mem = '64MB'\nc.d = 2";
        let edited = Edited { hba: current().hba, ..toml::from_str(text).unwrap() };
        let set = [("a.b", "1"), ("c.d", "2")].map(|(name, to)| (name.into(), Some(to.into())));
        assert_eq!(differences(&current(), &edited), [Action::SetParameters(set.into())]);
    }
}
