//! Starts a rotation of secrets, and applies each of its phases on this member.

use super::Service;
use crate::peer::certificate::certificate_addresses;
use anyhow::{Context, Result, ensure};
use sempre_api::{ActionError, Details, Done, codes, rotation::RotateBody};
use sempre_engine::AgentSnapshot;
use sempre_member::clock;
use sempre_model::{
    ClusterState,
    command::Change,
    observation::ProcessState,
    operation::Kind,
    rotation::{Alternates, RotationChange, Secret},
};
use sempre_net::Authority;
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep, timeout};

/// The pause between two attempts to apply a phase.
const RETRY_AFTER: Duration = Duration::from_millis(250);
/// The time limit of one attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(15);
/// The reason for a delay is stored in the cluster state at most this often.
const REPORT_EVERY: Duration = Duration::from_secs(3);
const UNCHANGED: &str = "no secret was changed";

impl Service {
    /// Starts, continues or cancels a rotation.
    pub(super) async fn rotate(&self, request: RotateBody) -> Result<Done, ActionError> {
        let record = self.consensus.read_barrier().await.map_err(super::proposal_error)?;
        let change = match &record.rotations.current {
            _ if request.cancel => RotationChange::Cancel,
            Some(rotation) => {
                let is_other = !request.secrets.is_empty() && request.secrets != rotation.secrets;
                if is_other || rotation.cancelled {
                    let secrets = Secret::list(&rotation.secrets);
                    let why = format!("the rotation of {secrets} is not finished");
                    let next = "Finish it with `sempre rotate`, or end it with `--cancel`.";
                    return Err(codes::REFUSED.error(UNCHANGED, why).next(next));
                }
                if request.prepare && !rotation.is_led_elsewhere() || !rotation.held {
                    return Ok(rotation_done(&record, "the rotation is in progress"));
                }
                self.with_fresh_state(check_members).await?;
                RotationChange::Proceed
            }
            None => {
                let next = self.new_secrets(&record, request.secrets)?;
                // The other operation may have stopped a database, which is then not the cause.
                if let Some(why) = record.conflicting_operation(Kind::Rotation) {
                    let kind = Kind::Rotation.name();
                    let why = format!("no {kind} can begin while {why}; see `sempre operations`");
                    return Err(codes::REFUSED.error(UNCHANGED, why));
                }
                self.with_fresh_state(check_members).await?;
                RotationChange::Begin { next, held: request.prepare }
            }
        };
        let record = self.propose(Change::Rotation(Box::new(change))).await?;
        Ok(rotation_done(&record, "the request was accepted; /v1/rotation shows the progress"))
    }

    fn new_secrets(
        &self,
        record: &ClusterState,
        mut secrets: BTreeSet<Secret>,
    ) -> Result<Alternates, ActionError> {
        let cluster = record.cluster.as_ref().ok_or_else(|| {
            codes::NOT_INITIALISED.error(UNCHANGED, "this member has no cluster state yet")
        })?;
        if secrets.is_empty() {
            secrets.extend(Secret::ALL);
        }
        let why_not = |secret: &Secret| match self.driver.0 {
            Some(driver) => driver.cannot_rotate(*secret, record.topology()),
            None => (*secret != Secret::Token).then_some("the engine does not support it"),
        };
        if let Some(why) = secrets.iter().find_map(why_not) {
            let refused = Secret::list(secrets.iter().filter(|s| why_not(s).is_some()));
            let possible = Secret::ALL.into_iter().filter(|s| why_not(s).is_none());
            let possible = possible.map(Secret::name).collect::<Vec<_>>().join(" ");
            let why = format!("{refused} cannot be replaced in this cluster: {why}");
            let next = format!("Replace the other secrets with `sempre rotate {possible}`.");
            return Err(codes::ENGINE_CANNOT.error(UNCHANGED, why).next(next));
        }
        let has = |secret| secrets.contains(&secret);
        // Some TLS libraries select a CA by its name alone, so the new CA gets another name.
        let name = format!("{} {}", cluster.name, record.version);
        let ca = has(Secret::Ca).then(|| Authority::new(&name, &cluster.id)).transpose();
        let ca = ca.map_err(|error| codes::INTERNAL.error(UNCHANGED, error.to_string()))?;
        let new = crate::secrets::generate();
        Ok(Alternates {
            token: has(Secret::Token).then_some(new.rest),
            admin: has(Secret::AdminPassword).then_some(new.admin),
            replication: has(Secret::ReplicationPassword).then_some(new.replication),
            ca: ca.map(|ca| (ca.cert_pem().to_owned(), ca.key_pem().to_owned())),
        })
    }

    /// Applies each phase of a rotation, and reports it. Runs until the agent stops.
    pub async fn follow_rotations(self: Arc<Self>) {
        let mut states = self.consensus.record();
        let mut issued = None;
        while states.wait_for(|state| self.due_phase(state).is_some()).await.is_ok() {
            let (mut reported, mut reported_at) = (None, Instant::now());
            // A member that replays the Raft log passes through earlier rotations. Only the newest
            // state may change its files.
            while let Ok(record) = self.consensus.read_barrier().await
                && let Some(version) = self.due_phase(&record)
            {
                let applied = self.apply_phase(&record, version, &mut issued);
                let applied = timeout(ATTEMPT_TIMEOUT, applied).await;
                let applied = applied.context("its database does not answer").and_then(|done| done);
                let waiting = applied.err().map(|error| format!("{error:#}"));
                let is_news = waiting != reported && reported_at.elapsed() >= REPORT_EVERY;
                if waiting.is_none() || is_news {
                    (reported, reported_at) = (waiting.clone(), Instant::now());
                    let member = self.host.config.name.clone();
                    let report = RotationChange::Report { member, version, waiting };
                    let change = Change::Rotation(Box::new(report));
                    if let Err(error) = self.consensus.propose(clock::stamp(change)).await {
                        tracing::info!(%error, "could not report the rotation's progress; retrying");
                    }
                }
                sleep(RETRY_AFTER).await;
            }
            sleep(RETRY_AFTER).await;
        }
    }

    /// The version of the phase that this member has yet to apply.
    fn due_phase(&self, record: &ClusterState) -> Option<u64> {
        let (me, rotation) = (&self.host.config.name, record.rotations.current.as_ref()?);
        (record.member(me).is_some() && !rotation.ready.contains(me)).then_some(rotation.version)
    }

    /// `issued` is the last phase for which the member has issued itself a certificate.
    async fn apply_phase(
        &self,
        record: &ClusterState,
        version: u64,
        issued: &mut Option<u64>,
    ) -> Result<()> {
        let host = &self.host;
        let cluster = record.cluster.as_ref().context("the cluster is not initialized")?;
        // REST, routing and the engine read the control loop's copy of the state.
        self.snapshot.clone().wait_for(|now| now.record.version >= version).await?;
        if record.rotations.phase_of(Secret::Ca).is_some() && *issued != Some(version) {
            let authority = Authority::from_pem(&cluster.ca_certificate, &cluster.ca_key)?;
            let addresses = certificate_addresses(&host.config.member(host.node), &record.policy);
            self.identity.reissue(&authority, &record.trusted_cas(), &addresses)?;
            let (identity, dir) = (self.identity.clone(), host.dir.tls());
            tokio::task::spawn_blocking(move || identity.save(&dir)).await??;
            *issued = Some(version);
        }
        ensure!(host.dir.has_tokens_of(record), "it has not written its token files yet");
        let only_token =
            record.rotations.current.iter().flat_map(|r| &r.secrets).eq([&Secret::Token]);
        let is_idle_spare = host.config.tags.spare && !host.is_running();
        let applies = !only_token && host.runs_server(self.driver.engine()) && !is_idle_spare;
        let Some(instance) = self.instance.as_ref().filter(|_| applies) else { return Ok(()) };
        ensure!(host.is_running(), "its database is not running");
        instance.apply_rotation(record).await?;
        let is_configured = self.snapshot.borrow().with_view(|view| {
            view.observation(view.me).is_some_and(|o| o.record_version >= version && !o.configuring)
        });
        ensure!(is_configured, "its database has not reloaded its configuration yet");
        Ok(())
    }
}

fn rotation_done(record: &ClusterState, message: &str) -> Done {
    let began = record.rotations.current.as_ref().map(|rotation| rotation.began_unix_ms);
    let exposed = record.rotations.current.as_ref().is_some_and(|rotation| rotation.exposed);
    let data = Some(Details::Rotation { began_unix_ms: began, exposed });
    let operation = record.operations.running().find(|it| it.kind == Kind::Rotation);
    Done {
        version: record.version,
        operation: operation.map(|it| it.id),
        data,
        ..Done::said(message)
    }
}

/// Refuses a rotation that could not finish now.
fn check_members(snapshot: &AgentSnapshot) -> Result<(), ActionError> {
    let record = &snapshot.record;
    if record.paused {
        return Err(codes::PAUSED.error(UNCHANGED, "the cluster is paused"));
    }
    let mut problems: Vec<String> = snapshot.with_view(|view| {
        let problem = |member: &sempre_model::Member| {
            let name = &member.name;
            if view.observation(name).is_none() {
                return Some(format!("{name} is unreachable"));
            }
            let runs = view.database(name).is_some_and(|d| d.process == ProcessState::Running);
            (!runs && !member.database_less() && !member.tags.spare)
                .then(|| format!("the database of {name} is not running"))
        };
        record.members.values().filter_map(problem).collect()
    });
    if !record.is_settled() {
        problems.push(format!("the cluster is {}", record.phase.name()));
    }
    if problems.is_empty() {
        let partner = snapshot.with_view(|view| sempre_decide::site::partner(view).map(drop));
        return partner.map_err(|why| codes::REFUSED.error(UNCHANGED, why));
    }
    let next = "Every member must take part. Start the missing ones, or remove them with \
                `sempre remove MEMBER`.";
    Err(codes::REFUSED.error(UNCHANGED, problems.join("; ")).next(next))
}
