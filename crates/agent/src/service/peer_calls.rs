//! The handler of calls from other members.

use super::{CHECK, Service, virtual_ips::CHECK_ADDRESS};
use crate::{
    backups,
    compare::COMPARE,
    event::Event,
    identity::{Admission, IDENTIFY, INQUIRE, RUN},
    peer::{
        ANNOUNCE, COMMITTED, CONFIRM, DECLARE, FEATURE_LEVEL, JoinAnswer, JoinRequest, RAFT,
        REENTER, RENEW, ReenterAnswer, RenewRequest, SITE_BACKUP_KEY, SITE_DESCRIBE,
        SITE_FORCED_SWITCHOVER, SITE_PAIR, SITE_REMOVED, SITE_SWITCHOVER, UNREPLICATED, VERIFY,
        VERIFY_REPLAY, WAITING, certificate::certificate_addresses,
    },
    state::{
        heartbeat::{Answer, HEARTBEAT, Heartbeat},
        site::SITE_REPORT,
    },
    virtual_ip::{GRANT, RELEASE},
};
use async_trait::async_trait;
use bytes::Bytes;
use sempre_backup::serve::Server;
use sempre_consensus::{CallKind, Consensus, ProposeError, ServeError};
use sempre_engine::{
    OptionalDriver,
    peer_call::{read, write},
    upgrade::POLL_CHECK,
    validate,
};
use sempre_member::clock;
use sempre_model::{
    ClusterState, FeatureLevel, Generation, Member, MemberId, claim::Inquiry, command::Change,
};
use sempre_net::{
    Authority, Caller, Handler, MEMBER_LIFETIME, METHOD_JOIN, Origin, RpcError, Streamed,
};
use std::sync::{Arc, OnceLock, Weak};
use tokio::sync::{mpsc, oneshot};

/// Answers other members' calls.
pub struct PeerHandler {
    pub driver: OptionalDriver,
    pub events: mpsc::Sender<Event>,
    pub consensus: Arc<dyn Consensus>,
    pub admission: Arc<Admission>,
    /// Serves directories of this machine as repositories.
    pub repositories: Arc<Server>,
    /// The peer port opens before the service exists, because consensus needs it.
    pub service: OnceLock<Weak<Service>>,
}

#[async_trait]
impl Handler for PeerHandler {
    fn streamed(&self) -> Option<Arc<dyn Streamed>> {
        Some(self.repositories.connection())
    }

    fn allows_unauthenticated(&self, method: &str) -> bool {
        [METHOD_JOIN, SITE_DESCRIBE, SITE_PAIR, SITE_REMOVED].contains(&method)
    }

    fn allows_former_members(&self, method: &str) -> bool {
        [IDENTIFY, INQUIRE].contains(&method)
    }

    async fn handle_from(
        &self,
        from: Caller,
        origin: Origin,
        method: &str,
        body: Bytes,
    ) -> Result<Bytes, RpcError> {
        match (method, &from) {
            (IDENTIFY, _) => return write(&*RUN),
            (FEATURE_LEVEL, _) => return write(&FeatureLevel::SUPPORTED),
            (INQUIRE, Caller::Member(name)) => {
                let mut inquiry: Inquiry = read(&body)?;
                inquiry.member.name = name.clone();
                let snapshot = || Some(self.service().ok()?.snapshot.borrow().clone());
                return write(
                    &self.admission.answer(&inquiry, origin.address.ip(), snapshot).await,
                );
            }
            (_, Caller::Member(name)) => {
                let claim = origin.claim.as_deref().map(read).transpose()?;
                self.admission.admit(name, claim, method).await?;
            }
            (_, Caller::Unauthenticated(_)) => {}
        }
        self.handle(from, method, body).await
    }

    async fn handle(&self, from: Caller, method: &str, body: Bytes) -> Result<Bytes, RpcError> {
        let consensus = &self.consensus;
        let is_remote =
            matches!(&from, Caller::Member(name) if consensus.record().borrow().is_remote(name));
        match (method, from) {
            (SITE_DESCRIBE, _) => write(&self.service()?.describe_site(&read(&body)?).await?),
            (SITE_REMOVED, _) => {
                Ok(crate::monitor::site_removal::answer(&self.service()?.record(), &body).into())
            }
            (SITE_PAIR, _) => write(&self.service()?.pair_site(read(&body)?).await?),
            (METHOD_JOIN, _) => self.join(&**consensus, read(&body)?).await,
            (_, Caller::Unauthenticated(_)) => {
                Err(RpcError::Refused("only members may call this method".into()))
            }
            (SITE_REPORT, Caller::Member(from)) if is_remote => {
                let event = Event::Site { from, message: Box::new(read(&body)?) };
                self.events.send(event).await.map_err(|_| RpcError::Busy("stopping".into()))?;
                write(&())
            }
            (SITE_SWITCHOVER | SITE_FORCED_SWITCHOVER, _) if is_remote => {
                let force = method == SITE_FORCED_SWITCHOVER;
                write(&self.service()?.hand_over_site(read(&body)?, force).await?)
            }
            (SITE_BACKUP_KEY, _) if is_remote => {
                let answer = backups::shared_key::answer(&**consensus, read(&body)?).await;
                write(&answer.map_err(|error| RpcError::Failed(error.to_string()))?)
            }
            _ if is_remote
                && ![VERIFY, COMMITTED, WAITING, POLL_CHECK].contains(&method)
                && !self
                    .service()?
                    .instance
                    .as_ref()
                    .is_some_and(|it| it.allows_other_site(method)) =>
            {
                Err(RpcError::Refused("members of the other site may not call this method".into()))
            }
            (HEARTBEAT, Caller::Member(from)) => self.heartbeat(from, read(&body)?).await,
            (VERIFY, _) => write(&self.verify(read(&body)?).await),
            (VERIFY_REPLAY, _) => write(&self.service()?.gate.serves(read(&body)?)),
            (DECLARE, _) => {
                self.service()?.gate.declare(read(&body)?);
                write(&())
            }
            (CONFIRM, _) => write(&self.service()?.gate.confirms(&read(&body)?).await),
            (RENEW, Caller::Member(name)) => {
                let RenewRequest { request } = read(&body)?;
                let record = consensus.record().borrow().clone();
                let member = record.member(&name).ok_or_else(|| {
                    RpcError::Busy(format!("{name} is not in this member's cluster state yet"))
                })?;
                write(&sign(&record, member, &request)?)
            }
            (REENTER, Caller::Member(name)) => self.reenter(name, read(&body)?).await,
            (ANNOUNCE, Caller::Member(name)) => self.announce(name, read(&body)?).await,
            (CHECK, _) => write(&self.service()?.check_here(&read(&body)?).await),
            (super::restart::CHECK_RESTART, _) => write(&self.service()?.check_own_restart().await),
            (super::removal::RETIRE, Caller::Member(_)) => {
                self.service()?.resign();
                write(&())
            }
            (super::audit::AUDIT_ADD, _) => {
                self.service()?.audit.merge(read(&body)?);
                write(&())
            }
            (super::audit::AUDIT_FETCH, _) => {
                write(&self.service()?.audit.unless_equal(read(&body)?))
            }
            (super::applications::APPLICATION, _) => {
                write(&self.service()?.application_here(read(&body)?).await)
            }
            (super::usage::USAGE, _) => write(&self.service()?.own_reading().await),
            (crate::peer::REPLAYS, _) => write(&self.service()?.own_replays(read(&body)?)),
            (super::tie_breaker::TEST_TIE_BREAKER, _) => {
                write(&self.service()?.test_tie_breaker(read(&body)?).await)
            }
            (crate::tie_breaker::SEES_OBJECT, _) => {
                write(&self.service()?.tie_breaker.sees(read(&body)?).await)
            }
            (super::readiness::PROBE_PORTS, _) => write(&self.service()?.probe_own_ports().await),
            (UNREPLICATED, _) => write(&self.service()?.own_unreplicated().await),
            (CHECK_ADDRESS, _) => write(&self.service()?.check_address(read(&body)?).await),
            (backups::CHECK_PATHS, _) => {
                write(&backups::check_paths(&self.service()?.host, read(&body)?).await)
            }
            (GRANT, Caller::Member(from)) => {
                write(&self.service()?.virtual_ips.leases.grant(&from, &read(&body)?))
            }
            (RELEASE, Caller::Member(from)) => {
                self.service()?.virtual_ips.leases.release(&from, read(&body)?);
                write(&true)
            }
            (POLL_CHECK, _) => {
                let checks = self.service()?.upgrade_checks.clone();
                write(&checks.poll(read(&body)?).await)
            }
            (COMPARE, _) => write(&self.service()?.comparer.readers.call(read(&body)?).await),
            (sempre_engine::scrub::START, _) => write(&self.service()?.scrubs.start(read(&body)?)?),
            (COMMITTED, _) => write(&self.service()?.commits.has_committed(&read(&body)?).await),
            (crate::peer::RESERVED, _) => {
                write(&self.service()?.commits.is_reserved(&read(&body)?))
            }
            (WAITING, _) => write(&self.service()?.commits.waits_for_standbys(read(&body)?).await),
            (method, Caller::Member(from)) => {
                let unknown = || RpcError::UnknownMethod(method.to_owned());
                let Some(kind) = method.strip_prefix(RAFT) else {
                    let instance = self.service()?.instance.clone().ok_or_else(unknown)?;
                    let answer = instance.peer_call(method, &from, &body).await;
                    return answer.ok_or_else(unknown)?;
                };
                let kind = kind.parse::<CallKind>().map_err(|_| unknown())?;
                let answer = consensus.serve(kind, &body).await;
                answer.map(Bytes::from).map_err(|error| match error {
                    // The call had no effect.
                    ServeError::UnknownCall(_)
                    | ServeError::WrongNode { .. }
                    | ServeError::BadBody { .. } => RpcError::BadRequest(error.to_string()),
                    ServeError::Fault { .. } => RpcError::Failed(error.to_string()),
                })
            }
        }
    }
}

impl PeerHandler {
    fn service(&self) -> Result<Arc<Service>, RpcError> {
        self.service.get().and_then(Weak::upgrade).ok_or_else(|| RpcError::Busy("starting".into()))
    }

    async fn heartbeat(&self, from: MemberId, heartbeat: Heartbeat) -> Result<Bytes, RpcError> {
        let (reply, answer) = oneshot::channel();
        let event = Event::Heartbeat { from, heartbeat: Box::new(heartbeat), reply };
        self.events.send(event).await.map_err(|_| RpcError::Busy("stopping".into()))?;
        let answer: Answer = answer.await.map_err(|_| RpcError::Busy("stopping".into()))?;
        write(&answer)
    }

    /// Whether this member is the primary of `generation`, holds the lease and accepts clients.
    async fn verify(&self, generation: Generation) -> bool {
        let Ok(service) = self.service() else { return false };
        service.gate.admits(generation).await
    }

    async fn join(&self, consensus: &dyn Consensus, join: JoinRequest) -> Result<Bytes, RpcError> {
        let refused = |e: ProposeError| match e {
            ProposeError::Rejected(why) => RpcError::from(sempre_api::ActionError::from(why)),
            other => RpcError::Failed(other.to_string()),
        };
        let record = consensus.read_barrier().await.map_err(refused)?;
        let cluster =
            record.cluster.as_ref().ok_or_else(|| RpcError::Busy("not initialised".into()))?;
        let feature_level = record.feature_level.max(FeatureLevel::OLDEST);
        if join.feature_level < feature_level {
            return Err(RpcError::Refused(format!(
                "the cluster has feature level {feature_level}, and this sempre supports level {}; \
                 upgrade sempre on this machine",
                join.feature_level
            )));
        }
        if join.from_backup.is_some()
            && let Err(error) = validate::check_seeding(self.driver)
        {
            return Err(error.into());
        }
        sempre_engine::member_settings::check(self.driver, &join.member.tags, &join.parameters)
            .and_then(|_| self.driver.0.map_or(Ok(()), |it| it.check_member(&join.member)))
            .and_then(|()| {
                sempre_engine::member_settings::check_nat(join.is_behind_nat, record.topology())
            })
            .and_then(|()| {
                join.memory_bytes.zip(self.driver.0).map_or(Ok(()), |(bytes, driver)| {
                    driver.check_memory(&record.parameters, bytes)
                })
            })
            .map_err(|why| RpcError::Coded { code: sempre_api::codes::CONFIG_FILE, why })?;
        let member = Member { node: record.next_node(), ..join.member.clone() };
        // The certificate does not depend on the node ID.
        let certificate = sign(&record, &member, &join.request)?;
        let (node, ca_certificate, cluster_id) =
            (member.node, record.trusted_cas(), cluster.id.clone());
        let engine = cluster.engine;
        let fill = join.from_backup.as_ref().map(|from| backups::seed_request(&member.name, from));
        let token_hash = Some(join.secret_hash.clone());
        let mut changes = vec![Change::PutMember { member: Box::new(member), token_hash }];
        changes.extend(fill);
        changes.extend(join.receipt(&record, node, clock::now_unix_ms()));
        let (joined, node) = match consensus.propose(clock::stamp(Change::Together(changes))).await
        {
            Ok(joined) => (joined, node),
            // An earlier copy of this request may have succeeded, even after the first read.
            Err(error @ ProposeError::Rejected(_)) => {
                let now = consensus.read_barrier().await.map_err(refused)?;
                let added = join.added_member(&now, clock::now_unix_ms());
                let node = added.ok_or_else(|| refused(error))?.node;
                (now, node)
            }
            Err(error) => return Err(refused(error)),
        };
        let missing_members = joined.ndb_missing_members();
        let unreplicated = match self.service() {
            Ok(service) => service.unreplicated().await,
            Err(_) => Vec::new(),
        };
        write(&JoinAnswer {
            missing_members,
            unreplicated,
            node,
            cluster_id,
            ca_certificate,
            certificate,
            engine,
            feature_level,
        })
    }

    async fn reenter(&self, name: MemberId, configured: Member) -> Result<Bytes, RpcError> {
        let (record, mut member) = self.current_member(&name).await?;
        member.node = record.next_node();
        // The leader must reach the new node, which announces the rest when it has the state.
        (member.paths, member.ports) = (configured.paths, configured.ports);
        let node = member.node;
        self.put_member(member).await?;
        write(&ReenterAnswer { node })
    }

    async fn announce(&self, name: MemberId, configured: Member) -> Result<Bytes, RpcError> {
        let (_, known) = self.current_member(&name).await?;
        if configured.name != name || configured.node != known.node {
            return Err(RpcError::Refused(format!(
                "{name} may announce only itself, as Raft node {}",
                known.node
            )));
        }
        if configured != known {
            self.put_member(configured).await?;
        }
        write(&())
    }

    /// The latest cluster state, and the member in it.
    async fn current_member(
        &self,
        name: &MemberId,
    ) -> Result<(Arc<ClusterState>, Member), RpcError> {
        let record = self.consensus.read_barrier().await.map_err(failed)?;
        let unknown = || RpcError::Refused(format!("{name} is not a member"));
        let member = record.member(name).cloned().ok_or_else(unknown)?;
        Ok((record, member))
    }

    async fn put_member(&self, member: Member) -> Result<(), RpcError> {
        let change = Change::PutMember { member: Box::new(member), token_hash: None };
        self.consensus.propose(clock::stamp(change)).await.map(drop).map_err(failed)
    }
}

fn failed(error: ProposeError) -> RpcError {
    RpcError::Failed(error.to_string())
}

fn sign(record: &ClusterState, member: &Member, request: &str) -> Result<String, RpcError> {
    let cluster =
        record.cluster.as_ref().ok_or_else(|| RpcError::Busy("not initialised".into()))?;
    Authority::from_pem(&cluster.ca_certificate, &cluster.ca_key)
        .and_then(|authority| {
            let addresses = certificate_addresses(member, &record.policy);
            authority.sign_for(request, &member.name, &addresses, MEMBER_LIFETIME)
        })
        .map_err(|e| RpcError::BadRequest(e.to_string()))
}
