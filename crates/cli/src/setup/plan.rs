//! Chooses the engine, the server and the config file of a member. It changes nothing.

use super::{
    machine,
    questions::{ask, fill, offer},
};
use crate::{
    arguments::SetupArgs,
    connect::{self, GlobalOptions},
    engines, member, subprocess,
    terminal::fail::Fail,
};
use nix::unistd::{Uid, User};
use sempre_api::{Client, codes};
use sempre_engine::applications::ExistingServer;
use sempre_member::{Config, MemberDir, config::OWN_USER};
use sempre_model::{Engine, MemberKind, host_port};
use sempre_net::JoinToken;
use std::path::{Path, PathBuf};
use toml::{Table, Value};

/// An existing server.
pub struct Found {
    pub server: ExistingServer,
    config_file: Option<PathBuf>,
    /// The systemd unit of a packaged server.
    pub unit: Option<String>,
}

/// The member that `sempre setup` creates or completes.
pub struct Plan {
    pub engine: Engine,
    /// The text of the config file.
    pub text: String,
    pub config: Config,
    /// `init` or `join` has run already.
    pub is_member: bool,
    pub servers: Vec<Found>,
}

pub fn unusable(why: impl Into<String>, next: &str) -> Fail {
    Fail::usage("nothing was done", why, next)
}

fn path(path: &Path) -> Value {
    std::path::absolute(path).unwrap_or(path.into()).display().to_string().into()
}

fn parse(table: &Table) -> Result<Config, Fail> {
    Config::parse(&table.to_string()).map_err(|why| unusable(why, "Correct the options."))
}

/// Sets a key in a table of the config file.
fn set(file: &mut Table, table: &str, key: &str, value: Option<Value>) {
    if let Some(value) = value
        && let Value::Table(table) = file.entry(table).or_insert(Table::new().into())
    {
        table.insert(key.into(), value);
    }
}

impl Plan {
    /// Completes `how` with the answers. An existing config file is used as it is.
    pub fn new(global: &GlobalOptions, how: &mut SetupArgs) -> Result<Self, Fail> {
        let token = how.join.as_deref().map(member::join_token).transpose()?;
        let existing =
            global.config.exists().then(|| global.read_config_for(how.engine)).transpose()?;
        if let Some(config) = &existing {
            take_over(how, config, &global.config)?;
        }
        let identity = existing.as_ref().map(|it| MemberDir::new(it).identity()).transpose();
        let identity =
            identity.map_err(|it| Fail::agent("nothing was done", &it.into()))?.flatten();
        let mut file = basics(how, token.as_ref())?;
        let base = existing.clone().map_or_else(|| parse(&file), Ok)?;
        let cluster = token.as_ref().and_then(|token| cluster_of(token, &base));
        let known = identity.as_ref().map(|it| it.engine).or(cluster.map(|(engine, _)| engine));
        if known.is_some_and(|it| it.default_topology().forms_with_all_members()) {
            return Err(unusable(
                "the members of an NDB Cluster are set up by hand".to_owned(),
                "Write the config file, and run `sempre join TOKEN`.",
            ));
        }
        if let Some(known) = known.filter(|known| how.engine.is_some_and(|it| it != *known)) {
            return Err(unusable(format!("the cluster runs {}", known.name()), "Remove --engine."));
        }
        let known = known.or(how.engine).or(existing.as_ref().map(Config::implied_engine));
        let engine = known.map_or_else(|| installed_engine(how, &file), Ok)?;
        let has_server =
            engine.has_database() && !how.witness || engine.default_topology().has_arbiter();
        file.insert("user".into(), system_user(how, engine, has_server).into());
        let mut servers = Vec::new();
        if has_server {
            let bin_dir = how.bin_dir.as_deref().or(base.bin_dir(engine));
            set(&mut file, engine.capabilities().key, "bin_dir", bin_dir.map(path));
            let installed = engines::driver(engine)
                .required()?
                .installation(&parse(&file)?, cluster.and_then(|it| it.1));
            installed.map_err(|error| Fail::agent("nothing was done", &error))?;
            servers = find_servers(how, engine, &file)?;
            if existing.is_none() {
                choose_server(how, engine, &servers, &mut file)?;
            }
        }
        if token.is_none() {
            if identity.is_none() && !engine.has_database() {
                how.cluster.get_or_insert(base.name.to_string());
            } else if identity.is_none() {
                fill(&mut how.cluster, how.yes, "Cluster name", "main")?;
            }
            // The answers of an unfinished run are not stored, so a repeated run asks again.
            offer(how, how.yes, engine)?;
            if how.files.is_empty() && how.has_repository() && !engine.has_database() {
                let listed =
                    Vec::from_iter(base.files.iter().map(|it| it.path.to_string_lossy())).join(",");
                how.files = ask(
                    how.yes,
                    "Directories to back up",
                    if existing.is_some() { &listed } else { "/etc" },
                )?;
            }
        }
        let table = |key: &str, dir: &Path| Table::from_iter([(key.into(), path(dir))]);
        let own =
            how.backup_dir.iter().filter(|_| !how.backup_shared).map(|dir| table("folder", dir));
        let served = how.serve.iter().map(|dir| {
            table("folder", dir).into_iter().chain([("machines".into(), true.into())]).collect()
        });
        let lists = [
            ("repository", Vec::from_iter(own.chain(served))),
            ("files", how.files.iter().map(|it| table("path", it)).collect()),
        ];
        file.extend(
            lists
                .into_iter()
                .filter(|(_, all)| !all.is_empty())
                .map(|(key, all)| (key.into(), all.into())),
        );
        let (text, config) = match existing {
            Some(config) => {
                (sempre_fs_util::read_input(&global.config).unwrap_or_default(), config)
            }
            None => (file.to_string(), parse(&file)?),
        };
        let plan = Self { engine, text, config, is_member: identity.is_some(), servers };
        if let Some(Found { server, .. }) =
            plan.displaced().filter(|it| !it.server.is_empty && !how.new && !plan.is_member)
        {
            let why = format!(
                "the server in {} has data, and uses port {}",
                server.data_dir.display(),
                server.port
            );
            let next = "If it is a replica of the cluster, name it with --data-dir. Otherwise add --new \
                 to stop it, or choose another port with --port database=PORT.";
            return Err(Fail::coded(codes::FOREIGN_DATA, "nothing was done", why).next(next));
        }
        Ok(plan)
    }

    /// The server whose data the member keeps.
    pub fn adopted(&self) -> Option<&Found> {
        self.servers.iter().find(|it| Some(&*it.server.data_dir) == self.config.data_dir())
    }

    /// Another server that has the member's port.
    pub fn displaced(&self) -> Option<&Found> {
        let mut others =
            self.servers.iter().filter(|it| Some(&*it.server.data_dir) != self.config.data_dir());
        others.find(|it| it.server.port == self.config.ports.database)
    }
}

/// Takes the answers from an existing config file, and refuses flags that contradict it.
fn take_over(how: &mut SetupArgs, config: &Config, file: &Path) -> Result<(), Fail> {
    let ports = serde_json::json!(config.ports);
    let has_port = |text: &String| {
        text.split_once('=').is_some_and(|(key, port)| ports[key].as_u64() == port.parse().ok())
    };
    let conflicts = [
        ("--name", how.name.iter().any(|it| *it != config.name)),
        ("--address", !how.addresses.is_empty() && how.addresses != config.addresses),
        (
            "--listen-address",
            !how.listen_addresses.is_empty() && how.listen_addresses != config.local_addresses(),
        ),
        ("--dir", how.dir.iter().any(|it| *it != config.dir)),
        ("--zone", how.zone.is_some() && how.zone != config.zone),
        ("--data-dir", how.data_dir.is_some() && how.data_dir.as_deref() != config.data_dir()),
        ("--system-user", how.system_user.iter().any(|it| *it != config.user)),
        ("--witness", how.witness && config.kind != MemberKind::Witness),
        (
            if how.system { "--system" } else { "--files" },
            how.files.iter().any(|path| config.files.iter().all(|it| !path.starts_with(&it.path))),
        ),
        (
            "--serve",
            how.serve
                .iter()
                .any(|dir| !config.repository.iter().any(|it| it.machines && it.folder == *dir)),
        ),
        ("--port", !how.ports.iter().all(has_port)),
    ];
    if let Some((flag, _)) = conflicts.iter().find(|(_, differs)| *differs) {
        let why = format!("{flag} contradicts {}, which is never overwritten", file.display());
        let next = match how.system {
            true => {
                "Add `[[files]]` with `path = \"/\"` to the file, restart the agent, and repeat the command."
            }
            false => "Remove the flag, or edit the file.",
        };
        return Err(unusable(why, next));
    }
    (how.name, how.addresses) = (Some(config.name.clone()), config.addresses.clone());
    how.listen_addresses.clone_from(&config.listen_addresses);
    (how.dir, how.data_dir) = (Some(config.dir.clone()), config.data_dir().map(Into::into));
    (how.system_user, how.witness) =
        (Some(config.user.clone()), config.kind == MemberKind::Witness);
    let files =
        [&config.postgres.config_file, &config.mariadb.config_file, &config.mongodb.config_file];
    how.config_file = files.into_iter().flatten().next().cloned();
    Ok(())
}

/// The keys that do not depend on the engine.
fn basics(how: &mut SetupArgs, token: Option<&JoinToken>) -> Result<Table, Fail> {
    fill(&mut how.name, how.yes, "Name of this member", &machine::name())?;
    if how.addresses.is_empty() {
        let proposal = machine::addresses(token).join(",");
        how.addresses = ask(how.yes, "Its addresses, one for each network", &proposal)?;
    }
    let keys = [
        ("name", how.name.as_ref().map(|name| name.as_str().into())),
        ("dir", Some(path(how.dir.as_deref().unwrap_or("/var/lib/sempre".as_ref())))),
        ("addresses", Some(how.addresses.clone().into())),
        (
            "listen_addresses",
            (!how.listen_addresses.is_empty()).then(|| how.listen_addresses.clone().into()),
        ),
        ("zone", how.zone.clone().map(Into::into)),
        ("kind", how.witness.then(|| "witness".into())),
    ];
    let mut file = keys.into_iter().filter_map(|(key, it)| Some((key.into(), it?))).collect();
    for text in &how.ports {
        let pair =
            text.split_once('=').and_then(|(key, port)| Some((key, port.parse::<i64>().ok()?)));
        let (key, port) =
            pair.ok_or_else(|| unusable(format!("`{text}` is not KEY=PORT"), "Correct --port."))?;
        set(&mut file, "ports", key, Some(port.into()));
    }
    Ok(file)
}

/// The engine and the major version of a token's cluster, if a member has this member's REST port.
fn cluster_of(token: &JoinToken, config: &Config) -> Option<(Engine, Option<u32>)> {
    let urls = token.hosts().into_iter().map(|(host, _)| host_port::join(&host, config.ports.rest));
    let health = connect::block_on(async { Ok(Client::new(urls, None)?.health().await?) }).ok()?;
    let major = health["server_version"].as_u64().and_then(|it| (it / 10_000).try_into().ok());
    Some((serde_json::from_value(health["sempre"]["engine"].clone()).ok()?, major))
}

fn installed_engine(how: &SetupArgs, file: &Table) -> Result<Engine, Fail> {
    if how.witness {
        return Ok(Engine::default());
    }
    let (mut installed, mut errors) = (Vec::new(), Vec::new());
    for engine in Engine::ALL {
        let (mut file, driver) = (file.clone(), engines::driver(engine).required()?);
        set(&mut file, engine.capabilities().key, "bin_dir", how.bin_dir.as_deref().map(path));
        match driver.installation(&parse(&file)?, None) {
            Ok(_) => installed.push(engine),
            Err(_) if driver.applications().packaging().servers.is_empty() => {}
            Err(error) => errors.push(format!("; {error}")),
        }
    }
    let keys: Vec<_> = installed.iter().map(|engine| engine.capabilities().key).collect();
    if keys.len() > 1 {
        let chosen: Vec<String> = ask(how.yes, &format!("Engine ({})", keys.join(", ")), keys[0])?;
        installed.retain(|engine| chosen == [engine.capabilities().key]);
    }
    let why = format!("no usable database was found{}", errors.concat());
    installed.pop().ok_or_else(|| unusable(why, "Install its server package, or use --bin-dir. To back up only files, use --engine none."))
}

fn system_user(how: &SetupArgs, engine: Engine, has_server: bool) -> String {
    let packaged = crate::backup::restore::default_user(engine);
    let own = User::from_uid(Uid::effective()).ok().flatten().filter(|it| !it.uid.is_root());
    let exists = User::from_name(packaged).is_ok_and(|user| user.is_some());
    let default = if exists || has_server { packaged } else { OWN_USER };
    how.system_user.clone().or(own.map(|user| user.name)).unwrap_or(default.into())
}

/// The packaged servers, and the one that the flags name.
fn find_servers(how: &SetupArgs, engine: Engine, base: &Table) -> Result<Vec<Found>, Fail> {
    let key = engine.capabilities().key;
    let inspect = |config_file: Option<PathBuf>, data_dir: Option<&Path>, unit| {
        let mut file = base.clone();
        set(&mut file, key, "config_file", config_file.as_deref().map(path));
        set(&mut file, key, "data_dir", data_dir.map(path));
        let found =
            serde_json::from_value(subprocess::query(&file.to_string(), &["inspect-server", key])?);
        Ok::<_, Fail>(found.ok().map(|server| Found { server, config_file, unit }))
    };
    let (mut all, is_named) = (Vec::new(), how.config_file.is_some() || how.data_dir.is_some());
    for (file, unit) in engines::driver(engine).required()?.applications().packaging().servers {
        match inspect(Some(file), None, Some(unit)) {
            // The user has chosen another server. A conflict of ports shows in the checks.
            Err(_) if is_named || how.new || how.join.is_some() => {}
            found => all.extend(found?),
        }
    }
    if is_named && !all.iter().any(|found| is_chosen(how, found)) {
        all.extend(inspect(how.config_file.clone(), how.data_dir.as_deref(), None)?);
    }
    Ok(all)
}

fn is_chosen(how: &SetupArgs, found: &Found) -> bool {
    how.data_dir.iter().all(|dir| *dir == found.server.data_dir)
        && (how.config_file.is_none() || how.config_file == found.config_file)
}

/// Writes the adopted server into the config file, or else the port and socket of the packages.
fn choose_server(
    how: &SetupArgs,
    engine: Engine,
    servers: &[Found],
    file: &mut Table,
) -> Result<(), Fail> {
    let (key, packaging) =
        (engine.capabilities().key, engines::driver(engine).required()?.applications().packaging());
    let is_named = how.data_dir.is_some() || how.config_file.is_some();
    let adopts = is_named || !how.new && how.join.is_none() && how.database.options().is_none();
    let candidates: Vec<_> = servers.iter().filter(|it| adopts && is_chosen(how, it)).collect();
    let dirs: Vec<_> =
        candidates.iter().map(|it| it.server.data_dir.display().to_string()).collect();
    let own_port = file.get("ports").and_then(|ports| ports.get("database")).cloned();
    let port = match candidates[..] {
        [] if how.config_file.is_some() => {
            return Err(unusable("--config-file leads to no data directory", "Add --data-dir."));
        }
        [] => {
            set(file, key, "data_dir", how.data_dir.as_deref().map(path));
            // With another port, the packaged server keeps running, and keeps its socket.
            let socket =
                packaging.socket.filter(|_| own_port.is_none() && Uid::effective().is_root());
            file.extend(socket.map(|socket| ("socket".into(), socket.into())));
            packaging.port
        }
        [_] if how.new => {
            return Err(unusable("--data-dir has a database", "Remove --new to adopt it."));
        }
        [Found { server, config_file, .. }] => {
            set(file, key, "data_dir", Some(path(&server.data_dir)));
            set(file, key, "bin_dir", server.bin_dir.as_deref().map(path));
            set(
                file,
                key,
                "config_file",
                config_file.as_deref().filter(|it| !it.starts_with(&server.data_dir)).map(path),
            );
            server.port
        }
        _ => {
            let why = format!("this machine has several servers: {}", dirs.join(", "));
            return Err(unusable(why, "Choose one with --data-dir, or none with --new."));
        }
    };
    set(file, "ports", "database", own_port.or(Some(i64::from(port).into())));
    Ok(())
}
