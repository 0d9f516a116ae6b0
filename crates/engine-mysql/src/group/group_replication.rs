//! The group steps that are specific to MySQL (Group Replication).

use crate::{MysqlJob, clone::GROUP, standbys::note};
use anyhow::{Context, Result, bail};
use bytes::Bytes;
use sempre_decide::member::DataDir;
use sempre_engine::Outcome;
use sempre_model::{Generation, Lsn, Member, MemberId, Phase, command::Change};
use sempre_mysql::{History, Others, Prepared, Session};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The timeout for one member's answer. The next member is asked after it.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// The time within which the group expels this member's previous server.
const EXPEL_TIMEOUT: Duration = Duration::from_secs(20);
/// The interval between two rounds of requests.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// A server that is to leave has this long to say why. One that hangs delays the others meanwhile.
const FAILURE_TIMEOUT: Duration = Duration::from_secs(1);

/// A member of the group, with its executed and purged transactions.
struct Donor {
    member: MemberId,
    has: History,
    purged: History,
}

impl MysqlJob {
    /// Applies the transactions that were received from a former group, as far as that is possible.
    pub(crate) async fn settle_group_replication(&self) -> Result<Prepared> {
        self.prepare_offline(false).await
    }

    async fn prepare_offline(&self, discards: bool) -> Result<Prepared> {
        let cluster = self.record.cluster.as_ref().context("the cluster is not initialized")?;
        let secrets = &cluster.secrets;
        let members: Vec<_> = self.record.data_members().map(|m| m.name.clone()).collect();
        self.write_group(self.applied.generation, &[])?;
        let server = &self.server;
        server.configuration.starting();
        let (admin, replication) = (&secrets.admin, &secrets.replication);
        let prepared =
            server.instance.prepare_offline(admin, replication, &members, discards).await?;
        server.configuration.started();
        Ok(prepared)
    }

    /// Stops the server, and marks it for a clone if its join has failed with an applier error.
    pub(crate) async fn leave_group_replication(&self, cut: bool) -> Result<()> {
        let ask = async { anyhow::Ok(self.server.session().await?.recovery_failure().await?) };
        let failure = match self.record.phase == Phase::Serving && !cut {
            true => timeout(FAILURE_TIMEOUT, ask).await.ok().and_then(Result::ok).flatten(),
            false => None,
        };
        self.stop_in_group(cut).await?;
        if let Some(why) = failure {
            self.server.instance.set_recovery_failure(Some(&why))?;
        }
        Ok(())
    }

    /// Gives up the transactions that this member cannot apply, after an operator has accepted
    /// their loss. Returns the remaining position, and the event.
    async fn discard_unapplied(&self) -> Result<(Lsn, Change)> {
        let instance = &self.server.instance;
        let applied = self.settle_group_replication().await?.history;
        // A damaged relay log must not prevent what the operator has asked for.
        let saved = match instance.save_unapplied(&applied).await {
            Ok(file) => format!("they are saved in {}", file.display()),
            Err(error) => format!("they could not be saved: {error}"),
        };
        let text =
            format!("{} gave up the transactions that it cannot apply; {saved}", instance.me);
        tracing::warn!("{text}");
        Ok((self.prepare_offline(true).await?.history.stand(), note(text)))
    }

    pub(crate) async fn form_group_replication(
        &mut self,
        generation: Generation,
    ) -> Result<Outcome> {
        let fenced = match &self.record.phase {
            Phase::Promoting { fenced, .. } => &fenced[..],
            _ => &[],
        };
        let own = fenced.iter().find(|fenced| fenced.member == self.server.instance.me);
        // The first group has no other copy that could have diverged.
        let (mut from, mut propose) = (own.map_or(Lsn::MAX, |own| own.lsn), Vec::new());
        if own.is_some_and(|own| own.apply_failed) {
            let (position, event) = self.discard_unapplied().await?;
            from = position;
            propose.push(event);
        }
        self.server.instance.set_recovery_failure(None)?;
        self.extend_lineage(from, false, false)?;
        self.write_group(generation, &[])?;
        self.record_formed(generation)?;
        let bootstrap = vec!["--group-replication-bootstrap-group=ON".into()];
        Ok(Outcome { propose, ..self.start_in_group(bootstrap).await? })
    }

    pub(crate) async fn join_group_replication(
        &mut self,
        group: Generation,
        discard: bool,
    ) -> Result<Outcome> {
        let others = self.others_in_group()?;
        let me = self.server.instance.me.clone();
        let usable = matches!(self.server.inspect_data().0, DataDir::Present { .. });
        let mut propose = Vec::new();
        let kept = match usable && !discard {
            true => Some(self.settle_group_replication().await?),
            false => None,
        };
        let donor = self.donor(&others).await?;
        let lineage = self.group_lineage(&[&donor.member]).await?;
        let (mut may_differ, mut needs_clone, mut saved_until) = (false, true, None::<History>);
        if let Some(Prepared { history: own, purged, failure, .. }) = kept {
            let failure = failure.or(self.server.instance.recovery_failure()?);
            may_differ = failure.is_some() || self.has_left(own.stand(), &lineage)?;
            if let Some(why) = failure {
                // A clone that is attempted again must not save the same data twice.
                saved_until = Some(own.clone());
                propose.push(note(format!(
                    "{me} cannot apply replicated transactions: {why}; it is cloned again"
                )));
            }
            let is_errant = !own.is_within(&donor.has);
            if is_errant {
                if !self.was_restored_since(self.applied.checked_for.0) {
                    self.keep_purged(&purged, &donor.member, &donor.has)?;
                }
                let saved = self.save_errant(&donor.has).await?;
                propose.push(note(format!(
                    "{me} has errant transactions: {saved}; it is cloned again"
                )));
            }
            needs_clone = may_differ || is_errant || !donor.purged.is_within(&own);
            if needs_clone {
                self.refuse_other_series(&donor.member).await?;
                self.keep_unique_tables(&donor.member).await?;
            }
        }
        if needs_clone {
            if usable {
                propose.extend(self.save_before_automatic_clone(&donor.member).await?);
                let copy = if discard {
                    None
                } else {
                    self.plan_saved_copy(may_differ, saved_until.as_ref())?
                };
                self.wait_for_repair_turn().await;
                if let Some(name) = copy {
                    propose.push(note(self.save_copy(&name).await?));
                }
            }
            self.clone_data(&donor.member, false).await?;
            self.server.instance.set_recovery_failure(None)?;
            self.settle_group_replication().await?;
        }
        if discard {
            propose.push(Change::ReinitDone(me));
        }
        self.mark_data(false)?;
        self.server.instance.set_lineage(&lineage)?;
        self.write_group(group, &others)?;
        self.update(|applied| {
            applied.generation = group;
            applied.admitted = false;
        })?;
        let done = self.start_in_group(Vec::new()).await?;
        Ok(Outcome { propose, data: Some(self.server.inspect_data()), ..done })
    }

    /// Finds a donor that no longer lists this member in the group. The group refuses a new server
    /// while it lists the previous one.
    async fn donor(&self, others: &[Member]) -> Result<Donor> {
        let me = self.server.instance.me.clone();
        let own = self.record.member(&me).context("this node is not a member of the cluster")?;
        let own = self.peer(own);
        let own: Vec<_> = own.hosts.iter().map(|host| format!("{host}:{}", own.port)).collect();
        let others = self.donors(others);
        let deadline = Instant::now() + EXPEL_TIMEOUT;
        loop {
            for Member { name, .. } in &others {
                let Ok(answer) = self.ask_in_group(name).await else { continue };
                if !own.iter().any(|address| answer.members.contains(address)) {
                    let (has, purged) = (answer.has.parse()?, answer.purged.parse()?);
                    return Ok(Donor { member: name.clone(), has, purged });
                }
            }
            if Instant::now() >= deadline {
                bail!(
                    "could not join the group: no other member is in it, or it has not yet expelled this member's previous server"
                );
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn ask_in_group(&self, member: &MemberId) -> Result<Others> {
        let peers = &self.server.peers;
        let answer = peers.call(member, GROUP, Bytes::new(), ANSWER_TIMEOUT).await?;
        Ok(serde_json::from_slice(&answer)?)
    }

    /// Configures a running server of the group: the accounts of all members, and the
    /// auto-increment settings.
    pub(crate) async fn configure_group_member(&self, session: &mut Session) -> Result<()> {
        self.make_member_accounts(session).await?;
        let me = &self.server.instance.me;
        let names: Vec<_> = self.record.data_members().map(|m| &m.name).collect();
        // If several members accept writes, each generates its own auto-increment values.
        let (step, first) = match self.record.policy.write_anywhere {
            true => (names.len(), names.iter().position(|name| *name == me).unwrap_or(0) + 1),
            false => (1, 1),
        };
        session
            .run([format!(
                "SET GLOBAL auto_increment_increment = {step}, GLOBAL auto_increment_offset = {first}"
            )])
            .await?;
        Ok(())
    }
}
