//! Follows a PostgreSQL primary that sempre does not manage.

use crate::{PostgresServer, server::describe};
use anyhow::{Context, Result};
use sempre_api::codes;
use sempre_engine::unmanaged::{PreparedSource, SourceState};
use sempre_member::Config;
use sempre_model::{
    Generation, Lsn, MemberId,
    cluster_state::Secrets,
    incarnation::ReplicaNames,
    site::{LogPosition, SharedSettings, UnmanagedServer},
};
use sempre_postgres::{ADMIN_ROLE, Encryption, Installation, REPLICATION_ROLE, Upstream};
use std::collections::BTreeMap;

const WHAT: &str = "no cluster was created";

/// Checks the server, creates the roles, and logs in with them.
pub async fn prepare(config: &Config, uri: &str, secrets: &Secrets) -> Result<PreparedSource> {
    let find = |major| Installation::find(config.postgres.bin_dir.as_deref(), major);
    let instance = describe(config, find(None)?, Vec::new());
    let source = instance.inspect_source(uri, std::env::var("PGPASSWORD").ok()).await;
    let source = source.map_err(|error| {
        let next = "Give a superuser of a running primary. Its password can be in PGPASSWORD.";
        codes::REFUSED.error(WHAT, error.to_string()).next(next)
    })?;
    let installation = find(Some(source.major)).map_err(|error| {
        let why = format!("the source runs PostgreSQL {}: {error}", source.major);
        let next = "Install the source's version, and set `bin_dir` to its binaries.";
        codes::WRONG_VERSION.error(WHAT, why).next(next)
    })?;
    if source.is_followed().await? {
        let why = "the source has replication slots of another standby site";
        let next = "If that site is gone, drop the slots whose names begin with `sempre_`.";
        return Err(codes::REFUSED.error(WHAT, why).next(next).into());
    }
    source.create_roles(secrets).await?;
    let upstream = Upstream {
        member: config.name.clone(),
        hosts: vec![source.host.clone()],
        port: source.port,
        password: secrets.replication.clone(),
        encryption: Encryption::of_unmanaged(source.tls),
    };
    let rules = format!(
        "`host all {ADMIN_ROLE},{REPLICATION_ROLE} ADDRESS scram-sha-256` and `host replication {REPLICATION_ROLE} ADDRESS scram-sha-256`"
    );
    let instance = describe(config, installation, Vec::new());
    instance.remote_session(&upstream, &secrets.admin).await.map_err(|error| {
        let why = format!("the roles were created on the source, but cannot log in: {error}");
        let next =
            format!("Add {rules} to its pg_hba.conf, reload it, and run this command again.");
        codes::REFUSED.error(WHAT, why).next(next)
    })?;
    let mut notes = vec![
        format!("created on the source: the roles {ADMIN_ROLE} and {REPLICATION_ROLE}"),
        format!("needed in the source's pg_hba.conf for every member: {rules}"),
    ];
    notes.extend(
        (!source.tls).then(|| "the source has no TLS, so replication is not encrypted".into()),
    );
    match instance.unlogged_on(&upstream, &secrets.admin).await {
        Ok(objects) => notes.extend(sempre_model::unreplicated::missing_on("this site", &objects)),
        Err(error) => notes.push(format!("unlogged tables are not copied, and {error}")),
    }
    notes.extend(source.import.notes);
    Ok(PreparedSource {
        host: source.host,
        port: source.port,
        server: UnmanagedServer { tls: source.tls },
        system_identifier: source.system_identifier,
        major_version: source.major,
        settings: SharedSettings { parameters: source.import.parameters, hba: source.import.hba },
        notes,
    })
}

impl PostgresServer {
    /// See [`sempre_engine::Instance::observe_source`].
    pub(crate) async fn source_position(
        &self,
        positions: Option<&BTreeMap<MemberId, Lsn>>,
    ) -> Result<Option<SourceState>> {
        let record = self.record();
        let (source, _) = record.unmanaged_source().context("there is no unmanaged source")?;
        // The connection is kept only after a complete, successful use.
        let kept = self.source_session.lock().await.take();
        let session = match kept {
            Some(session) => session,
            None => self.session_at(&source.name, None).await?,
        };
        if !session.is_primary().await? {
            return Ok(None);
        }
        if let Some(positions) = positions {
            session.ensure_slots(&record.data_members().map(|m| m.name.clone()).collect()).await?;
            session.advance_slots(positions, &Default::default()).await?;
            // A former standby leader has left its last `xmin` there.
            let used = record.standby_leader().map(|name| ReplicaNames::default().slot(name));
            for slot in session.slots().await? {
                if slot.has_horizon
                    && slot.active_pid.is_none()
                    && Some(&slot.name) != used.as_ref()
                {
                    let server = crate::server::upstream(&record, &source.name, None)?;
                    let connection = self.instance.remote_replication(&server, "sempre:horizon");
                    connection.await?.release_horizon(&slot.name).await?;
                }
            }
        }
        let (timeline, lsn) = (session.history().await?.timeline, session.flush_lsn().await?);
        *self.source_session.lock().await = Some(session);
        let generation = Generation(u64::from(timeline.0));
        Ok(Some(SourceState { generation, end: LogPosition { timeline, lsn } }))
    }
}
