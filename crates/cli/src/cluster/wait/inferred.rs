//! Infers the outcome of a request for which the member has returned no ID.
//!
//! A cluster below feature level 3 stores no operations, so its events and its status must tell. A
//! member of release 0.3.0 lists the operations, but does not say which one a request has begun.

use super::{Outcome, Request, Subject};
use sempre_api::{Client, Status, operations::OperationList, status::ClusterPhase};
use sempre_model::{
    FeatureLevel,
    legacy::events::is_failed_restore,
    operation::{Kind, Operation},
};

/// The outcome of the request, or `None` while it is not known. Below feature level 3, the result
/// for a restore is valid only once the status no longer shows that restore.
pub async fn outcome(client: &Client, request: &Request<'_>, status: &Status) -> Option<Outcome> {
    match request.subject {
        Subject::Switchover(before) if before.feature_level < FeatureLevel::OPERATIONS => before
            .event(client, |event| event.rule == "hand-over-aborted")
            .await
            .map(Outcome::Failed),
        Subject::Restore(before) if before.feature_level < FeatureLevel::OPERATIONS => {
            Some(match before.event(client, is_failed_restore).await {
                Some(why) => Outcome::Failed(why),
                None if status.phase == ClusterPhase::Following => {
                    Outcome::Failed("this site became the standby site".into())
                }
                None if status.in_place.is_some() => {
                    Outcome::Cancelled("a later request replaced it".into())
                }
                None => Outcome::Succeeded,
            })
        }
        _ => Outcome::of(find(&client.operations().await.ok()?, request)?),
    }
}

/// The operation of the request's subject that was accepted last, up to the request's version.
fn find<'a>(list: &'a OperationList, request: &Request<'_>) -> Option<&'a Operation> {
    let is_own = |it: &Operation| match request.subject {
        // A failover is a switchover only if the primary is reachable.
        Subject::Switchover(before) => it.kind == Kind::Switchover && it.version > before.version,
        Subject::Restore(_) => it.kind == Kind::Restore,
        Subject::Restart(member) => it.kind == Kind::Restart && it.member.as_ref() == Some(member),
        Subject::Reinit(member) => it.kind == Kind::Reinit && it.member.as_ref() == Some(member),
    };
    let found = list.operations.iter().rfind(|it| it.version <= request.version && is_own(it));
    found.filter(|_| list.version >= request.version)
}

#[cfg(test)]
mod tests {
    use super::*;
    use sempre_model::MemberId;
    use serde_json::json;

    #[test]
    fn request_without_an_id_matches_the_last_operation_of_its_member_up_to_its_version() {
        let restart = |id: u64, member: &str| {
            json!({
                "id": id, "kind": "restart", "version": 10 * id, "member": member,
                "began_unix_ms": 0, "state": "cancelled",
            })
        };
        let operations = [restart(1, "b"), restart(2, "b"), restart(3, "c"), restart(4, "b")];
        let list =
            json!({"recorded": true, "version": 40, "at_unix_ms": 0, "operations": operations});
        let (list, b) = (serde_json::from_value(list).unwrap(), MemberId::new("b").unwrap());
        let id =
            |version, subject| find(&list, &Request { id: None, version, subject }).map(|it| it.id);
        assert_eq!(id(30, Subject::Restart(&b)), Some(2));
        assert_eq!(id(30, Subject::Reinit(&b)), None);
        assert_eq!(id(41, Subject::Restart(&b)), None, "the list is older than the request");
    }
}
