//! Checks of an operator's requests to an NDB Cluster.

use sempre_api::{Action, ActionError, codes};
use sempre_decide::{LeaderView, ndb, rollback};
use sempre_model::{
    MemberId, Phase,
    cluster_state::{Cause, Switchover},
    command::Change,
};

/// Refuses a request that would stop the cluster, or leave a node group with one member.
pub fn check(view: &LeaderView, action: &Action) -> Result<(), ActionError> {
    let state = &view.record.ndb;
    let (what, why) = match action {
        Action::Reinit { member, .. }
            if view.record.is_ndb() && view.record.member(member).is_some() =>
        {
            let why = match state.id_of(member) {
                None => Some("it has no data node".into()),
                Some(_) => ndb::why_fatal(view, |it| it == member),
            };
            (format!("{member} was not reinitialized"), why)
        }
        Action::Remove { member, force: false }
            if view.fresh(member)
                || state.id_of(member).is_some_and(|id| ndb::is_connected(view, id)) =>
        {
            let lacks = match state.id_of(member) {
                Some(_) => Some("an odd number of data members, and a node group with one copy"),
                None => {
                    state.manager.iter().any(|it| it.member == *member).then_some("no arbitrator")
                }
            };
            let why = lacks.map(|it| {
                format!("the cluster would have {it}; to replace the member, shut its machine down first")
            });
            (format!("{member} was not removed"), why)
        }
        _ => return Ok(()),
    };
    why.map_or(Ok(()), |why| {
        Err(codes::REFUSED.error(what, why).next("`sempre status` shows the node groups."))
    })
}

/// The change for `sempre failover`, and its message.
pub fn failover(
    view: &LeaderView,
    to: &MemberId,
    allow_data_loss: bool,
) -> Result<(Change, String), ActionError> {
    let (what, state) = ("no failover was started", view.record);
    let begin = Change::BeginFailover {
        expect: state.generation,
        cause: Cause::Manual,
        target: Some(to.clone()),
        allow_data_loss,
        served_until_unix_ms: sempre_decide::detect::served_until_unix_ms(view),
        evidence: vec!["requested by an operator".into()],
    };
    if !ndb::is_up(view) {
        let change = ndb::continue_with(view, to).map_err(|why| codes::REFUSED.error(what, why))?;
        let shortfalls = rollback::shortfalls(view);
        if !allow_data_loss && !shortfalls.is_empty() {
            return Err(codes::DATA_WENT_BACK.error(what, shortfalls.join("; ")));
        }
        if !allow_data_loss {
            let why = "a data node that is missing may have served for longer than its partner; how much would be lost is not known";
            let next =
                "Bring back the missing members, or accept the loss with `--allow-data-loss`.";
            return Err(codes::WOULD_LOSE_DATA.error(what, why).next(next));
        }
        return Ok((
            Change::Together(vec![Change::Ndb(change), begin]),
            format!("the data nodes start with the data of {to}"),
        ));
    }
    match &state.primary {
        Some(primary) if primary == to => {
            Err(codes::ALREADY_PRIMARY.error(what, format!("{to} is the primary")))
        }
        _ if !ndb::can_write(view, to) => Err(codes::NOT_ELIGIBLE
            .error(what, format!("the SQL node of {to} cannot write an NDB table"))),
        Some(primary) if state.phase == Phase::Serving && ndb::can_write(view, primary) => Ok((
            Change::RequestSwitchover(Switchover::now(Some(to.clone()))),
            format!("the primary is reachable, so a switchover to {to} was requested instead"),
        )),
        _ => Ok((begin, format!("failover to {to} started"))),
    }
}
