//! The steps of `sempre leave` for PostgreSQL.

use crate::{driver::PostgresDriver, server::describe};
use anyhow::{Context, Result};
use async_trait::async_trait;
use sempre_engine::{
    departure::{Departure, Edit, HEADING, Handback, PackagedServer, Request, differences},
    member_settings::Parameters,
};
use sempre_member::{Config, MemberDir};
use sempre_postgres::{
    Installation, Instance,
    leave::{has_rules, line, read_parameters},
    parameters::parse_boolean,
};
use std::{fs, path::PathBuf};

const CONFIG: &str = "postgresql.conf";
const SOCKETS: &str = "unix_socket_directories";

/// The major version of the member's data.
fn major(config: &Config) -> Option<u32> {
    let file = MemberDir::new(config).data().join("PG_VERSION");
    fs::read_to_string(file).ok()?.trim().parse().ok()
}

/// The member's server, with the binaries of its data.
fn instance(config: &Config) -> Result<Instance> {
    let major = major(config).context("the data directory has no database")?;
    let upgraded = fs::read_link(MemberDir::new(config).upgraded_binaries()).ok();
    let installation = Installation::find(config.postgres.bin_dir.as_deref(), Some(major))
        .or_else(|_| Installation::find(upgraded.as_deref(), Some(major)))?;
    Ok(describe(config, installation, Vec::new()))
}

/// The major version in a unit name such as `postgresql@15-main` or `postgresql-15`.
fn major_of_unit(unit: &str) -> Option<u32> {
    unit.split(['@', '-']).nth(1)?.parse().ok()
}

/// The cluster's parameters, and the addresses that differ from those in `base`.
fn wanted(request: &Request<'_>, base: &Parameters) -> Parameters {
    let config = request.config;
    let mut all = request.parameters.clone();
    let mut locate = |name: &str, default: Option<&str>, value: String| {
        let present = base.get(name).map(String::as_str).or(default);
        if present.is_none_or(|it| it.replace(' ', "") != value) {
            all.insert(name.into(), value);
        }
    };
    locate("port", Some("5432"), config.ports.database.to_string());
    if let Some(addresses) = request.addresses(config.postgres.config_file.is_some()) {
        locate("listen_addresses", Some("localhost"), addresses.join(","));
    }
    let sockets = Vec::from_iter(request.inherited.sockets.iter().map(|it| it.to_string_lossy()));
    if !sockets.is_empty() {
        locate(SOCKETS, None, sockets.join(","));
    }
    all
}

#[async_trait]
impl Departure for PostgresDriver {
    async fn packaged_server(
        &self,
        config: &Config,
        config_file: PathBuf,
        unit: String,
    ) -> Result<PackagedServer> {
        let values = read_parameters(&config_file)?;
        let dir = config_file.parent().context("the configuration file has no directory")?;
        let data_dir = values.get("data_directory").map_or(dir.to_owned(), |it| dir.join(it));
        let altered = read_parameters(&data_dir.join("postgresql.auto.conf")).unwrap_or_default();
        let port = altered.get("port").or(values.get("port")).and_then(|it| it.parse().ok());
        let versions = major_of_unit(&unit).zip(major(config)).filter(|(own, data)| own != data);
        let objection = versions.map(|(own, data)| {
            format!(
                "{unit} runs PostgreSQL {own}, and the data have version {data}. Create a packaged \
                 server of that version on the same port, such as with `pg_createcluster {data} \
                 main --port {}`",
                config.ports.database
            )
        });
        let start_file = unit.contains('@').then(|| dir.join("start.conf"));
        let port = port.unwrap_or(5432);
        Ok(PackagedServer { unit, config_file, data_dir, port, start_file, objection })
    }

    async fn plan(&self, request: &Request<'_>) -> Result<Handback> {
        let (config, instance) = (request.config, instance(request.config)?);
        let data = &instance.layout.data_dir;
        // The directory that the server gets with `-D`, before the data move.
        let mut home = data.clone();
        let config_file = match request.package {
            Some(it) if !it.config_file.starts_with(&it.data_dir) => it.config_file.clone(),
            Some(it) if it.data_dir != request.data_dir => {
                home.clone_from(&it.data_dir);
                it.config_file.clone()
            }
            Some(_) => data.join(CONFIG),
            None => config.postgres.config_file.clone().unwrap_or_else(|| data.join(CONFIG)),
        };
        let base = read_parameters(&config_file)?;
        let mut server =
            instance.standalone(&config_file, wanted(request, &base), request.is_copy)?;
        let edit = |path: PathBuf, text: String, appends: bool| Edit {
            path,
            text,
            appends,
            by_member: true,
        };
        let mut edits = Vec::new();
        if !server.lines.is_empty() {
            let text = format!("{HEADING}{}", server.lines);
            edits.push(edit(data.join("postgresql.auto.conf"), text, true));
        }
        if request.package.is_some_and(|it| it.data_dir != request.data_dir) {
            let dir = request.data_dir.display().to_string();
            let text = format!("{HEADING}{}", line("data_directory", &dir));
            edits.push(edit(config_file.clone(), text, true));
            server.after.insert("data_directory".into(), dir);
        } else if !config_file.exists() {
            edits.push(edit(config_file.clone(), HEADING.into(), true));
        }
        let locate = |parameter: &str, name: &str| {
            home.join(base.get(parameter).map_or(name, String::as_str))
        };
        let named = config.postgres.hba_file.clone().filter(|_| request.package.is_none());
        let hba_file = named.unwrap_or_else(|| locate("hba_file", "pg_hba.conf"));
        let maps = fs::read_to_string(data.join("pg_ident.conf")).ok();
        let rules = [
            (hba_file.clone(), Some(instance.client_rules(request.hba)?)),
            (locate("ident_file", "pg_ident.conf"), maps),
        ];
        for (file, text) in rules {
            if let Some(text) = text.filter(|text| !has_rules(&file, text)) {
                edits.push(edit(file, format!("{HEADING}{}\n", text.trim_end()), false));
            }
        }

        let mut notes = Vec::new();
        if server.after.get("ssl").and_then(|it| parse_boolean(it)) != Some(true) {
            notes.push("the server has no certificate of its own, so it offers no TLS".to_owned());
        }
        let step = match request.is_copy {
            true => {
                notes.push(
                    "the copy is read-only until `SELECT pg_promote()`. It neither archives nor \
                     runs subscriptions. After a promotion, run `DROP OWNED BY` and `DROP ROLE` \
                     for the roles sempre and sempre_replication"
                        .to_owned(),
                );
                "drop the replication slots of sempre, and keep the server in recovery"
            }
            false => {
                "drop the replication slots and the roles of sempre; a role that still owns objects only loses its login"
            }
        };
        let start_command = vec![
            instance.installation.bin_dir.join("postgres").display().to_string(),
            "-D".to_owned(),
            request.data_dir.display().to_string(),
            format!("--config_file={}", config_file.display()),
            format!("--hba_file={}", hba_file.display()),
        ];
        let differences = differences(&server.before, &server.after);
        Ok(Handback { steps: vec![step.into()], edits, differences, notes, start_command })
    }

    async fn detach(&self, config: &Config, parameters: &Parameters, is_copy: bool) -> Result<()> {
        let instance = instance(config)?;
        Ok(instance.detach(parameters, is_copy).await?)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn unit_name_gives_the_major_version() {
        let units = ["postgresql@15-main", "postgresql-17", "postgresql"];
        assert_eq!(units.map(super::major_of_unit), [Some(15), Some(17), None]);
    }
}
