//! `sempre setup`: writes the config file, and runs the commands that create and start a member.

pub mod doctor;
mod finish;
pub mod import;
mod machine;
mod plan;
mod questions;
mod repeated;
mod schedule;
mod sources;
mod system;

use crate::{
    arguments::SetupArgs,
    connect::{self, GlobalOptions},
    engines,
    member::{self, random_password},
    privileges,
    service::{self, UNIT_CONFIG},
    subprocess::{self, option, system},
    terminal::{
        self,
        fail::{Fail, read_option_file},
        output,
    },
};
use nix::unistd::Uid;
use plan::{Plan, unusable};
use sempre_api::{Client, application::Account};
use sempre_engine::server_settings::SettingChange;
use sempre_member::config::OWN_USER;
use sempre_model::Engine;
use std::{fs, os::unix::fs::PermissionsExt, path::Path};

/// `sempre inspect-server`. It runs the server's programs, so it gives up root first.
pub fn inspect_server(global: &GlobalOptions, engine: Engine) -> Result<(), Fail> {
    let config = global.read_config()?;
    if Uid::effective().is_root() {
        privileges::become_user(&privileges::find(&config.user)?)?;
    }
    connect::block_on(async {
        let found =
            engines::driver(engine).required()?.applications().existing_server(&config).await;
        output::print_json(
            &found.map_err(|it| Fail::agent("the existing server was not examined", &it))?,
        );
        Ok(())
    })
}

/// `sempre setup`.
pub fn run(global: &GlobalOptions, mut how: SetupArgs) -> Result<(), Fail> {
    let is_packaged = global.config == Path::new(UNIT_CONFIG);
    if is_packaged && !Uid::effective().is_root() {
        return Err(unusable(
            "the command needs root",
            "Run it with sudo, or name another --config.",
        ));
    }
    let uses_unit = is_packaged && !how.no_start && Path::new("/run/systemd/system").exists();
    for path in [&mut how.dir, &mut how.data_dir, &mut how.config_file, &mut how.serve]
        .into_iter()
        .flatten()
        .chain(&mut how.files)
    {
        *path = std::path::absolute(&path).unwrap_or(path.clone());
    }
    if how.system {
        how.files = vec!["/".into()];
    }
    let config_file = how.config_file.clone();
    let plan = Plan::new(global, &mut how)?;
    if global.config.exists() {
        let notes = repeated::server_options(&how, config_file.as_deref(), &plan);
        notes.iter().for_each(|note| eprintln!("warning: {note}"));
    }
    sempre_agent::setup::refuse_left(&sempre_member::MemberDir::new(&plan.config))?;
    let account = check_options(&how, &plan)?;
    let rest = connect::rest(&plan.config.local_member(0));
    let runs = plan.is_member
        && connect::block_on(async { Ok(Client::new(rest, None)?.health().await?) }).is_ok();
    if !plan.is_member {
        check_machine(&how, &plan, uses_unit)?;
    }
    let changes = changed_settings(&how, &plan)?;
    let steps = steps(global, &how, &plan, &changes, uses_unit && !runs);
    let text: String = steps.iter().map(|step| format!("  - {step}\n")).collect();
    if how.dry_run {
        match global.json {
            true => output::print_json(&serde_json::json!({"steps": steps, "config": plan.text})),
            false => output::print(&format!("Without --dry-run, the command would:\n{text}")),
        }
        return Ok(());
    }
    eprint!("The command will:\n{text}");
    terminal::confirm(how.yes, "Continue?")?;
    create_member(global, &how, &plan)?;
    if uses_unit && plan.config.files.iter().any(|it| it.path == Path::new("/")) {
        system::open_sandbox(runs)?;
    }
    if how.system && !sempre_bare_metal::is_installed("rear") {
        eprintln!(
            "warning: the system can be restored onto empty disks only with Relax-and-Recover; \
             install the packages `rear`, `file` and `less`"
        );
    }
    if !runs && !uses_unit {
        let config = output::shell_word(&global.config);
        eprintln!("next: start `sempre --config {config} run`, and repeat this command to finish");
        return Ok(());
    }
    if !runs {
        start(global, &plan)?;
    }
    connect::block_on(finish::run(global, &how, &plan, account))
}

/// Refuses what a later step would refuse. Returns the application's account.
fn check_options(how: &SetupArgs, plan: &Plan) -> Result<Option<Account>, Fail> {
    let engine = plan.engine.capabilities();
    member::settings(plan.engine, &how.set)?;
    how.server_token.as_deref().map(crate::backup::stores::read_server_token).transpose()?;
    if how.app_user.is_some() || !how.allow.is_empty() {
        sempre_engine::expect_database(plan.engine)?;
    }
    if let Some(path) = how.files.iter().find(|it| {
        !it.exists()
            || it.parent().is_some() && how.backup_dir.iter().any(|dir| dir.starts_with(it))
    }) {
        return Err(unusable(
            format!("{} does not exist, or contains the repository", path.display()),
            "Correct --files.",
        ));
    }
    if how.tie_breaker.is_some() && how.join.is_none() && !plan.is_member {
        return Err(unusable(
            "a tie-breaker is tested from both members",
            "Use --members 2 and --backup-s3 here, and --tie-breaker on the second machine.",
        ));
    }
    if how.take_over.is_some() && plan.engine.has_database() {
        return Err(unusable(
            "--take-over is for a machine without a database",
            "Add --engine none, or run `sempre init --from-backup --take-over`.",
        ));
    }
    let may_have_one = how.take_over.is_some() || how.join.is_some() || plan.is_member;
    if !how.files.is_empty() && !how.has_repository() && !may_have_one {
        return Err(unusable(
            if how.system { "--system needs a repository" } else { "--files needs a repository" },
            "Add --backup-dir, --backup-s3 or --server-token.",
        ));
    }
    schedule::check(how)?;
    if let Some(token) = how.join.as_deref().filter(|_| plan.is_member) {
        let ca = fs::read_to_string(
            sempre_member::MemberDir::new(&plan.config).tls().join(sempre_net::CA_FILE),
        );
        if sempre_net::fingerprint_of_pem(&ca.unwrap_or_default()).ok()
            != Some(member::join_token(token)?.ca_fingerprint)
        {
            let why =
                format!("{} is a member of another cluster than the token's", plan.config.name);
            return Err(unusable(
                why,
                "Stop the member, and move its config file and directory away.",
            ));
        }
    }
    if !how.allow.is_empty() && !engine.checks_client_address {
        let why = format!("{} cannot see the address of a routed client", engine.name);
        return Err(unusable(why, "Remove --allow, and restrict the ports with a firewall."));
    }
    if !engine.hba && how.allow.iter().any(|it| how.app_user.is_none() || it.addr().is_ipv6()) {
        let why = format!("{} limits single accounts, and only to IPv4 networks", engine.name);
        return Err(unusable(
            why,
            "Give --app-user and IPv4 networks. 0.0.0.0/0 admits every address.",
        ));
    }
    let in_use =
        plan.adopted().filter(|it| !it.server.is_empty && !plan.is_member && how.join.is_none());
    if let Some(name) = in_use.and_then(|it| it.server.open_access.as_ref())
        && !how.set.iter().any(|setting| setting.contains(name))
    {
        let next = format!(
            "Add --set parameters.{name}=false to require a login. With true, every client that \
             reaches the member's addresses has full access."
        );
        return Err(unusable(
            "the server's clients connect without a login, and a member requires one",
            &next,
        ));
    }
    let Some((user, database)) = how.app_user.clone().zip(how.app_database.clone()) else {
        return Ok(None);
    };
    let password = match &how.app_password_file {
        Some(file) => read_option_file("--app-password-file", file, "Store the password in it.")?
            .trim_end_matches(['\r', '\n'])
            .into(),
        None => random_password(),
    };
    let networks = how.allow.iter().filter(|_| !engine.hba).map(ToString::to_string).collect();
    let account = Account { user, database, password, networks };
    account.check().map_err(|why| unusable(why, "Correct the application's account."))?;
    Ok(Some(account))
}

/// Runs `sempre doctor`, and disregards the findings that the steps remove.
fn check_machine(how: &SetupArgs, plan: &Plan, uses_unit: bool) -> Result<(), Fail> {
    let mut arguments = vec!["doctor", "--engine", plan.engine.capabilities().key];
    arguments.extend(how.join.iter().flat_map(|token| ["--token", token]));
    let (report, mut problems) = (subprocess::query(&plan.text, &arguments)?, Vec::new());
    for finding in report["findings"].as_array().into_iter().flatten() {
        let [check, level, object, what, fix] = ["check", "level", "object", "what", "fix"]
            .map(|key| finding[key].as_str().unwrap_or_default());
        let mut units = plan.servers.iter().filter_map(|it| it.unit.as_ref()?.split('@').next());
        let is_removed = match check {
            "services" => {
                uses_unit && units.any(|unit| object.strip_suffix(".service") == Some(unit))
            }
            "ports" => {
                object == "database"
                    && (level == "warning" || uses_unit && plan.displaced().is_some())
            }
            "limits" => uses_unit,
            "user" => plan.config.user == OWN_USER,
            _ => false,
        };
        match level {
            "problem" if !is_removed => problems.push(format!("{what} ({fix})")),
            "warning" if !is_removed => eprintln!("warning: {what}; {fix}"),
            _ => {}
        }
    }
    if uses_unit && system("systemctl", &["cat", "sempre"]).is_err() {
        problems.push(
            "sempre.service is not installed (install the package, or add --no-start)".into(),
        );
    }
    match problems.is_empty() {
        true => Ok(()),
        false => Err(Fail::new(
            "nothing was done",
            problems.join("; "),
            "Correct each problem, and repeat the command.",
        )),
    }
}

/// The settings that the adoption of a server changes, one on each line.
fn changed_settings(how: &SetupArgs, plan: &Plan) -> Result<Vec<String>, Fail> {
    if plan.is_member || plan.adopted().is_none() {
        return Ok(Vec::new());
    }
    if how.join.is_some() {
        // A machine cannot read the cluster's parameters before it has joined.
        let text = "changed: the server gets the cluster's parameters, which `sempre config show` lists \
             on a member, and the settings that replication needs";
        return Ok(vec![text.into()]);
    }
    let words = init_arguments(how, plan.engine);
    let arguments: Vec<_> = words.iter().map(String::as_str).chain(["--dry-run"]).collect();
    let found = subprocess::query(&plan.text, &arguments)?;
    let lists = serde_json::json!([found["changes"], found["warnings"]]);
    let (changes, warnings): (Vec<SettingChange>, Vec<String>) = serde_json::from_value(lists)
        .map_err(|error| Fail::caused("the changes of the settings could not be read", error))?;
    Ok(member::init::describe_changes(&changes, &warnings))
}

/// The steps in words.
fn steps(
    global: &GlobalOptions,
    how: &SetupArgs,
    plan: &Plan,
    changes: &[String],
    starts: bool,
) -> Vec<String> {
    let mut all = Vec::new();
    if !global.config.exists() {
        let lines =
            plan.text.lines().filter(|it| !it.is_empty()).map(|it| format!("\n        {it}"));
        all.push(format!("write {}:{}", global.config.display(), lines.collect::<String>()));
    }
    all.extend(
        privileges::needs_user(&plan.config).then(|| format!("create the system user {OWN_USER}")),
    );
    if !plan.is_member {
        all.push(match &how.cluster {
            _ if !plan.engine.has_database() => "create a member without a database".into(),
            Some(name) => format!("create the {} cluster {name}", plan.engine.name()),
            None => "join the cluster".into(),
        });
        if let Some(found) = plan.adopted() {
            let notes = member::describe(&found.server.inherited, plan.config.ports.read_write);
            let notes: String =
                notes.iter().chain(changes).map(|note| format!("\n        {note}")).collect();
            all.push(format!(
                "adopt the server in {}, which restarts it{notes}",
                found.server.data_dir.display()
            ));
        }
    }
    if plan.is_member
        && (!how.set.is_empty() || how.topology.is_some() || how.database.options().is_some())
    {
        all.push("not apply --set, --topology and the options of a new database, because the cluster exists".into());
    }
    if starts {
        all.extend(plan.displaced().map(|it| {
            format!("stop the server in {}, and keep its files", it.server.data_dir.display())
        }));
        let units = plan.adopted().into_iter().chain(plan.displaced()).flat_map(|it| &it.unit);
        all.extend(units.map(|unit| format!("block {unit}.service until `sempre leave`")));
        all.push("enable and start sempre.service".into());
    }
    let condition = if how.allow_is_proposed { ", if the user is new" } else { "" };
    all.extend(
        how.allow.iter().map(|network| format!("let {network} connect with a password{condition}")),
    );
    let place = how
        .backup_dir
        .as_ref()
        .map(|it| it.display().to_string())
        .or(how.backup_s3.clone())
        .or(how.server_token.as_ref().map(|_| "the repository server".into()));
    let [every, keep] = schedule::keys(how).map(|(_, value)| value);
    all.extend(place.filter(|_| how.take_over.is_none()).map(|it| {
        format!("back up to {it} every {every} and keep {keep}, unless a repository exists")
    }));
    let account = how.app_user.as_ref().zip(how.app_database.as_ref());
    all.extend(account.map(|(user, it)| {
        format!("create the user {user} and its database {it}, unless they exist")
    }));
    all.extend(
        how.tie_breaker.iter().map(|it| format!("make the repository {it} the tie-breaker")),
    );
    all.extend(
        how.take_over.iter().map(|it| format!("take over the repository of {}", it.display())),
    );
    all.extend(how.files.iter().map(|it| format!("back up {}", it.display())));
    all.extend(plan.engine.has_database().then(|| "print the connection string".into()));
    all
}

fn create_member(global: &GlobalOptions, how: &SetupArgs, plan: &Plan) -> Result<(), Fail> {
    privileges::create_own_user(&plan.config)?;
    for dir in how.backup_dir.iter().chain(&how.serve).filter(|_| Uid::effective().is_root()) {
        privileges::make(
            &std::path::absolute(dir).unwrap_or(dir.into()),
            &privileges::find(&plan.config.user)?,
        )?;
    }
    if plan.is_member {
        return Ok(());
    }
    let (file, is_new) = (&global.config, !global.config.exists());
    if is_new {
        write_config(file, &plan.text)
            .map_err(|it| unusable(format!("{}: {it}", file.display()), "Correct --config."))?;
    }
    let arguments = match &how.join {
        Some(token) => vec!["join".into(), token.clone()],
        None => init_arguments(how, plan.engine),
    };
    subprocess::sempre(file, &arguments).inspect_err(|_| {
        if is_new {
            // The next attempt may have other answers. If the file stays, that attempt says so.
            let _ = fs::remove_file(file);
        }
    })
}

/// The member's user must be able to read the file, whatever root's umask is.
fn write_config(file: &Path, text: &str) -> std::io::Result<()> {
    let file = std::path::absolute(file)?;
    if let Some(dir) = file.parent().filter(|dir| !dir.exists()) {
        fs::create_dir_all(dir)?;
        fs::set_permissions(dir, fs::Permissions::from_mode(0o755))?;
    }
    sempre_fs_util::write_durably(&file, text.as_bytes(), 0o644)?;
    fs::set_permissions(&file, fs::Permissions::from_mode(0o644))
}

fn init_arguments(how: &SetupArgs, engine: Engine) -> Vec<String> {
    let mut keys = vec!["restrict_anonymous_reads"];
    // The other engines' routed ports offer TLS anyway.
    keys.extend(engine.capabilities().group.then_some("client_tls"));
    keys.retain(|key| !how.set.iter().any(|setting| setting.starts_with(key)));
    let settings = keys.iter().map(|key| format!("{key}=true")).chain(how.set.clone());
    let options = [
        Some("init".into()),
        option("engine", Some(engine.capabilities().key)),
        option("cluster", how.cluster.as_ref()),
        option("topology", how.topology.as_ref()),
        option("locale", how.database.locale.as_ref()),
        option("encoding", how.database.encoding.as_ref()),
        option("lower-case-table-names", how.database.lower_case_table_names),
    ];
    options.into_iter().chain(settings.map(|it| option("set", Some(it)))).flatten().collect()
}

/// Replaces the package's service by sempre's. The agent itself stops an adopted server, after it has
/// read the server's settings. The block also keeps an upgrade of the package from starting a server.
fn start(global: &GlobalOptions, plan: &Plan) -> Result<(), Fail> {
    if let Some(unit) = plan.displaced().and_then(|it| it.unit.as_deref()) {
        system("systemctl", &["stop", unit])?;
    }
    service::run(global)?;
    for unit in plan.adopted().into_iter().chain(plan.displaced()).flat_map(|it| it.unit.as_deref())
    {
        // On Debian, one further unit starts all servers.
        if let Some((all, _)) = unit.split_once('@').filter(|_| plan.servers.len() == 1) {
            system("systemctl", &["disable", all])?;
        }
    }
    system("systemctl", &["enable", "--now", "sempre"])
}
