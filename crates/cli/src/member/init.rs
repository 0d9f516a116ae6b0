//! `sempre init`: creates a cluster, and lists what the adoption of an existing server changes.

use super::{describe, settings};
use crate::{
    connect::{self, GlobalOptions},
    engines, privileges,
    terminal::{
        fail::Fail,
        output::{self, advise},
    },
};
use nix::unistd::Uid;
use sempre_agent::setup;
use sempre_api::access::secrets::masked_parameter;
use sempre_engine::{
    OptionalDriver,
    applications::InitOptions,
    member_settings::Parameters,
    server_settings::{NewCluster, SettingChange, SettingsPlan},
};
use sempre_member::{Config, Inherited, MemberDir};
use sempre_model::{Engine, Topology, command::Change};

const NOT_MADE: &str = "no cluster was created";

/// What `sempre init` finds out before it creates the cluster.
struct Preview {
    /// What happens to an existing server, apart from the changes of its settings.
    notes: Vec<String>,
    inherited: Inherited,
    /// The cluster's first parameters.
    parameters: Parameters,
    settings: SettingsPlan,
}

fn failed(error: anyhow::Error) -> Fail {
    Fail::agent(NOT_MADE, &error)
}

/// `sempre init`.
pub fn run(
    global: &GlobalOptions,
    cluster: &str,
    (engine, topology): (Engine, Topology),
    (set, options): (&[String], Option<InitOptions>),
    dry_run: bool,
) -> Result<(), Fail> {
    let config = global.read_config_for(Some(engine))?;
    setup::refuse_left(&MemberDir::new(&config))?;
    let (driver, (policy, change)) = (engines::driver(engine), settings(engine, set)?);
    if options.is_some()
        && MemberDir::new(&config).data().join(engine.capabilities().data_file).exists()
    {
        let why =
            "the locale, the encoding and the case of names of an existing database are fixed";
        return Err(Fail::usage(NOT_MADE, why, "Remove these options."));
    }
    let chosen: Parameters = match change {
        Some(Change::SetParameters { parameters }) => {
            parameters.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
        }
        _ => Parameters::new(),
    };
    let new = NewCluster { config: &config, topology, policy: &policy, chosen: &chosen };
    if dry_run {
        return print_dry_run(global, cluster, driver, &new, options.as_ref());
    }
    if !engine.has_database() {
        privileges::create_own_user(&config)?;
    }
    privileges::become_member(&config)?;
    let found = connect::block_on(async {
        let found = preview(driver, &new, &config, options.as_ref()).await?;
        let changes = Vec::from_iter(parameter_change(&found.parameters));
        let name = (cluster, setup::new_cluster_id());
        setup::init(&config, name, (driver, topology), policy.clone(), changes)
            .await
            .map_err(failed)?;
        found.inherited.write(&config).map_err(|error| failed(error.into()))?;
        Ok(found)
    })?;
    if !engine.has_database() {
        advise(&format!(
            "{} is ready; next: `sempre run` here (or `systemctl start sempre`), then `sempre backup init NAME --dir PATH`",
            config.name
        ));
        return Ok(());
    }
    eprintln!("created cluster `{cluster}` with {} as its first member", config.name);
    eprint!("{}", adoption_notes(&config, &found));
    // `sempre setup` has listed the changes before it asked.
    for line in describe_changes(&found.settings.changes, &found.settings.warnings) {
        advise(&format!("  {line}"));
    }
    if let Some(advice) = driver.required()?.login_advice(&config) {
        eprintln!("{advice}");
    }
    advise(
        "next: `sempre run` here (or `systemctl start sempre`), then `sempre token` for each further member",
    );
    Ok(())
}

/// One line for each setting that an adoption changes, and for each warning about them.
pub fn describe_changes(changes: &[SettingChange], warnings: &[String]) -> Vec<String> {
    let warnings = warnings.iter().map(|text| format!("warning: {text}"));
    changes.iter().map(ToString::to_string).chain(warnings).collect()
}

/// The change that sets these parameters, if there are any.
pub fn parameter_change(all: &Parameters) -> Option<Change> {
    let parameters = all.iter().map(|(name, value)| (name.clone(), Some(value.clone()))).collect();
    (!all.is_empty()).then_some(Change::SetParameters { parameters })
}

/// Checks the existing server, or the options of a new one. The checks write their temporary files
/// into the member directory of `workspace`.
async fn preview(
    driver: OptionalDriver,
    new: &NewCluster<'_>,
    workspace: &Config,
    options: Option<&InitOptions>,
) -> Result<Preview, Fail> {
    let config = new.config;
    let mut notes = setup::preview_adoption(workspace, driver).await.map_err(failed)?;
    let (inherited, fixed) = match options {
        None => (setup::inherited(config, driver).await.unwrap_or_default(), Parameters::new()),
        Some(options) => {
            let checked = driver.required()?.applications().init_settings(workspace, options).await;
            checked
                .map_err(|why| Fail::usage(NOT_MADE, format!("{why:#}"), "Correct the options."))?
        }
    };
    notes.extend(describe(&inherited, config.ports.read_write));
    let mut chosen = new.chosen.clone();
    chosen.extend(fixed);
    let settings = match driver.0 {
        Some(driver) => {
            driver.plan_settings(&NewCluster { chosen: &chosen, ..*new }).await.map_err(failed)?
        }
        None => SettingsPlan::default(),
    };
    let mut parameters = settings.kept.clone();
    parameters.extend(chosen);
    Ok(Preview { notes, inherited, parameters, settings })
}

/// The lines that precede the changes of an adoption. A new server has none.
fn adoption_notes(config: &Config, found: &Preview) -> String {
    if found.notes.is_empty() && found.settings.changes.is_empty() {
        return String::new();
    }
    let mut text = format!(
        "`sempre run` will stop the existing server, adopt it, and start it on port {} of {}:\n",
        config.ports.database,
        config.addresses.join(", ")
    );
    text.extend(found.notes.iter().map(|line| format!("  {line}\n")));
    text
}

/// Makes the checks in a temporary member directory, and prints their result.
fn print_dry_run(
    global: &GlobalOptions,
    cluster: &str,
    driver: OptionalDriver,
    new: &NewCluster<'_>,
    options: Option<&InitOptions>,
) -> Result<(), Fail> {
    let config = new.config;
    setup::check_new_cluster(config, (driver, new.topology), new.policy).map_err(failed)?;
    if Uid::effective().is_root() && driver.engine().has_database() {
        privileges::become_user(&privileges::find(&config.user)?)?;
    }
    let temporary = tempfile::tempdir()
        .map_err(|error| Fail::caused("no temporary directory was created", error))?;
    let mut workspace = config.clone();
    workspace.dir = temporary.path().to_owned();
    // The data directory stays where it is. This key applies to every engine.
    workspace.postgres.data_dir = Some(MemberDir::new(config).data());
    let found = connect::block_on(preview(driver, new, &workspace, options))?;
    let mut parameters = found.parameters.clone();
    for (name, value) in &mut parameters {
        *value = masked_parameter(name, value).to_owned();
    }
    let SettingsPlan { changes, warnings, .. } = &found.settings;
    if global.json {
        output::print_json(&serde_json::json!({
            "parameters": parameters, "changes": changes,
            "warnings": warnings, "notes": found.notes,
        }));
        return Ok(());
    }
    let mut text = format!(
        "Without --dry-run, the command would create the cluster `{cluster}` with {} as its first member.\n",
        config.name
    );
    text.extend(
        parameters.iter().map(|(name, value)| format!("  parameter: {name} = {value:?}\n")),
    );
    text += &adoption_notes(config, &found);
    text.extend(describe_changes(changes, warnings).iter().map(|line| format!("  {line}\n")));
    output::print(&text);
    Ok(())
}
