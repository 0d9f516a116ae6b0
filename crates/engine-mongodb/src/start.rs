//! The jobs that form the replica set, start the server and apply its settings.

use crate::{
    Connection, MongoJob, audit,
    data_dir::{self, Marker},
    observe::{configuration, observe},
    server::{RUNNING_FILE, log_summary},
    set_config,
    settings::{self, SET_PARAMETER, Settings, TLS_MODE},
};
use anyhow::{Context, Result, bail};
use bson::{Bson, doc};
use sempre_api::codes;
use sempre_decide::member::DataDir;
use sempre_engine::{Instance, Outcome, Program};
use sempre_member::member_dir::{read_json, write_json};
use sempre_model::{command::Change, observation::Role, replica_set::SetChange};
use serde_json::Value;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::{sleep, timeout};

/// The file with the cluster parameters with which the server last started.
pub const WORKING_FILE: &str = "working.json";
const POLL: Duration = Duration::from_millis(25);
/// After this wait for its turn or for a scrub, a member checks again whether it may discard its data.
const TURN_TIMEOUT: Duration = Duration::from_secs(5);
const OPLOG_SIZE: &str = "replication.oplogSizeMB";

impl MongoJob {
    /// Forms or adopts the set. No other job initiates one, and this one runs only until the
    /// cluster state names the set.
    pub async fn bootstrap(&mut self) -> Result<Outcome> {
        let server = self.server.clone();
        let cluster = self.context.record.cluster.clone().context("the cluster has no name")?;
        let name = self.claim_data(&cluster.name).await?.set_name;
        let mut connection = match server.is_running() {
            true => server.session().await?,
            false => self.launch().await?,
        };
        if configuration(&mut connection).await?.is_none() {
            let host = server.config.member(0).database_hosts().next().unwrap_or_default();
            // The server takes a checkpoint of the data that it already has.
            connection.remove_timeout();
            connection.admin(doc! { "replSetInitiate": set_config::first(&name, &host) }).await?;
            while observe(&server, &mut connection).await?.role != Role::Primary {
                sleep(POLL).await;
            }
            audit::require_majority(&mut connection).await?;
            audit::create_admin(&server, &mut connection).await?;
        }
        let config = configuration(&mut connection).await?.unwrap_or_default();
        let system_identifier = set_config::identifier(&config).context("the set has no ID")?;
        let (major, minor, _) = server.installation.version;
        let identify = Change::Identify { system_identifier, major_version: major * 100 + minor };
        let formed = Change::ReplicaSet(SetChange::Formed(name));
        Ok(Outcome {
            data: Some(server.inspect().await),
            propose: vec![Change::Together(vec![identify, formed])],
            ..self.context.done()
        })
    }

    /// Marks the data directory as this cluster's, after examining any data that it has.
    async fn claim_data(&self, set_name: &str) -> Result<Marker> {
        let (server, data) = (&self.server, self.server.dir.data());
        let restore = self.context.record.replica_set.restores.current;
        let mut marker = Marker::new(server.cluster_id()?, set_name, restore);
        match (server.inspect().await.0, Marker::read(&data)?) {
            (DataDir::Unusable(why), _) => bail!(why),
            (DataDir::Present { .. }, Some(marker)) if marker.restore == restore => {
                return Ok(marker);
            }
            (DataDir::Present { .. }, found) if found.is_some() || restore != 0 => {
                let why = "may hold writes that an in-place restore discarded, and must be emptied";
                bail!(data_dir::foreign(&data, why));
            }
            (DataDir::Present { .. }, _) => {
                let cluster = self.context.record.cluster.as_ref();
                marker = server.adopt(marker, cluster.and_then(|c| c.system_identifier)).await?;
            }
            (DataDir::Missing, _) => sempre_fs_util::tidy(&data)?,
        }
        marker.write(&data)?;
        Ok(marker)
    }

    pub async fn start(&mut self) -> Result<Outcome> {
        let record = self.context.record.clone();
        let is_cloned_instead = record.backups.fills.contains_key(&self.server.config.name)
            && !data_dir::has_database(&self.server.dir.data());
        let why = "a member that keeps its vote could be elected with the backup's old data";
        let propose = Vec::from_iter(is_cloned_instead.then(|| self.seeding_failed(why)));
        Ok(Outcome { propose, ..self.start_server().await? })
    }

    pub async fn start_server(&mut self) -> Result<Outcome> {
        self.claim_data(&self.context.record.replica_set.name).await?;
        if let Some(accepted) = self.context.record.pending_rollback()
            && accepted.member == self.server.config.name
        {
            self.server.raise_term(accepted.generation).await?;
        }
        let mut connection = self.launch().await?;
        Ok(Outcome {
            data: Some(self.server.inspect().await),
            observed: observe(&self.server, &mut connection).await.ok(),
            ..self.context.done()
        })
    }

    /// The cluster's parameters, or the last that worked if the server did not start with them.
    pub fn parameters(&self) -> BTreeMap<String, String> {
        let wanted = &self.server.parameters(&self.context.record);
        let mut memory = self.server.memory();
        memory.configuration_error.take_if(|(failed, _)| failed != wanted);
        let working = read_json(&self.server.file(WORKING_FILE)).ok().flatten();
        working.filter(|_| memory.configuration_error.is_some()).unwrap_or_else(|| wanted.clone())
    }

    /// Starts the server, and waits until it answers.
    async fn launch(&mut self) -> Result<Connection> {
        let server = self.server.clone();
        let (own, parameters) = (server.own_settings().await?, self.parameters());
        let settings = server.settings(&own, &parameters);
        let file = server.file("mongod.conf");
        server.write_secrets(&own)?;
        write_json(&file, &settings::document(&settings)?)?;
        write_json(&server.file(RUNNING_FILE), &settings)?;
        let version = self.context.record.version;
        self.context.update(|applied| {
            // After a restart, an older cluster state must not bring an abandoned fence back.
            if applied.set_data.last_config.take().is_some() {
                applied.set_data.known_version = version;
            }
        })?;
        let program = Program {
            program: server.installation.program.clone(),
            args: vec!["--config".into(), file.to_string_lossy().into()],
            env: Vec::new(),
            stop_signal: Some(nix::libc::SIGTERM),
        };
        self.context.start_program(program, None).await?;
        loop {
            if let Ok(connection) = server.session().await {
                write_json(&server.file(WORKING_FILE), &parameters)?;
                return Ok(connection);
            }
            if server.guard.status().borrow().postmaster.is_none() {
                break;
            }
            sleep(POLL).await;
        }
        let why = log_summary(&server.log_file);
        let working: Option<BTreeMap<_, _>> = read_json(&server.file(WORKING_FILE)).ok().flatten();
        if working.is_some_and(|working| working != parameters) {
            server.memory().configuration_error = Some((parameters, why.clone()));
        }
        bail!(
            codes::DATABASE_DOES_NOT_START.failure(format!("MongoDB exited during startup: {why}"))
        )
    }

    /// Applies the settings that can change at run time, and reports the others.
    pub async fn reload(&mut self) -> Result<Outcome> {
        let server = &self.server;
        let own = server.own_settings().await?;
        let wanted = server.settings(&own, &self.parameters());
        let mut running = server.running_settings();
        let mut connection = server.session().await?;
        for name in settings::differences(&running, &wanted) {
            if apply(&mut connection, &name, &wanted).await.is_some() {
                running.extend(wanted.get(&name).map(|value| (name, value.clone())));
                write_json(&server.file(RUNNING_FILE), &running)?;
            }
        }
        // An interrupted switchover may have left it off.
        connection.admin(doc! { "setParameter": 1, "enableElectionHandoff": true }).await?;
        if running.get(TLS_MODE).is_some_and(|mode| mode != "disabled") {
            // The renewal of the member's own certificate also leads here.
            server.write_certificate()?;
            connection.admin(doc! { "rotateCertificates": 1 }).await?;
        }
        Ok(Outcome {
            settings_written: Some(self.context.settings_change),
            pending_restart: Some(settings::differences(&running, &wanted)),
            ..Outcome::default()
        })
    }

    /// Empties the data directory for a new clone, and keeps the files if there is room. An
    /// automatic clone first saves what only this server has.
    pub async fn discard(&mut self) -> Result<Outcome> {
        let me = self.server.config.name.clone();
        self.context.refuse_foreign().await?;
        // An initial sync begins with an empty directory.
        match timeout(TURN_TIMEOUT, self.context.require_intact_copy()).await {
            Ok(verified) => verified?,
            Err(_) => return Ok(Outcome::default()),
        }
        let (mut saved, mut saved_for_damage) = (String::new(), None);
        if self.context.is_automatic_clone() {
            let dir = self.server.save_before_clone().await.with_context(|| format!(
                "what only it may have could not be saved; run `sempre reinit {me}` to discard that"
            ));
            saved_for_damage = dir.map_err(|error| self.context.give_up_clone(error))?;
        } else if !self.context.record.reinits.contains_key(&me) {
            self.context.keep_differing_data(&me)?;
            if timeout(TURN_TIMEOUT, self.context.wait_for_repair_turn()).await.is_err() {
                return Ok(Outcome::default());
            }
            let dir = self.server.save_before_clone().await.with_context(|| format!(
                "{me} is too stale to replicate, and keeps its data until `sempre reinit {me}`, \
                 because what only it may have could not be saved"
            ))?;
            saved.extend(
                dir.map(|dir| format!("; what only it may have had is in {}", dir.display())),
            );
        }
        self.refuse_unadopted()?;
        self.context.stop(sempre_guard::StopMode::Kill).await?;
        sempre_fs_util::old_data::keep(&self.server.dir.data(), &[])?;
        let mut propose = self.remove_data().await?;
        self.context.clone_succeeded();
        propose.extend(saved_for_damage.map(|dir| Change::Note {
            rule: "salvage".into(),
            text: format!("{me}: what only it may have had is in {}", dir.display()),
        }));
        propose.push(match self.context.record.reinits.contains_key(&me) {
            true => Change::ReinitDone(me),
            false => Change::Note {
                rule: "clone".into(),
                text: format!("{me}: no oplog reaches back to its data; cloning it again{saved}"),
            },
        });
        Ok(Outcome { data: Some(self.server.inspect().await), propose, ..Outcome::default() })
    }

    /// Kills the server and deletes its data, after saving what a rollback has left. Returns the
    /// event for that.
    pub async fn remove_data(&self) -> Result<Vec<Change>> {
        let (data, me) = (self.server.dir.data(), &self.server.config.name);
        self.refuse_unadopted()?;
        self.context.stop(sempre_guard::StopMode::Kill).await?;
        let salvaged = data_dir::salvage(&self.server.dir)?;
        sempre_fs_util::remove(&data)?;
        let note = |text| Change::Note { rule: "salvage".into(), text: format!("{me}: {text}") };
        Ok(salvaged.map(note).into_iter().collect())
    }

    pub fn refuse_unadopted(&self) -> Result<()> {
        let data = self.server.dir.data();
        if data_dir::has_database(&data) && Marker::read(&data)?.is_none() {
            bail!(data_dir::foreign(&data, "holds a database that sempre has not adopted"));
        }
        Ok(())
    }
}

/// Changes one setting on the running server. `None` if that takes a restart.
async fn apply(connection: &mut Connection, name: &str, wanted: &Settings) -> Option<()> {
    let value = wanted.get(name).and_then(Value::as_str)?;
    let typed = (value.parse().map(Bson::Int64).ok())
        .or_else(|| value.parse().map(Bson::Double).ok())
        .or_else(|| value.parse().map(Bson::Boolean).ok())
        .unwrap_or_else(|| value.into());
    let command = match name {
        OPLOG_SIZE => doc! { "replSetResizeOplog": 1, "size": value.parse::<f64>().ok()? },
        TLS_MODE => doc! { "setParameter": 1, "tlsMode": value },
        _ => doc! { "setParameter": 1, name.strip_prefix(SET_PARAMETER)?: typed },
    };
    connection.admin(command).await.ok().map(drop)
}
