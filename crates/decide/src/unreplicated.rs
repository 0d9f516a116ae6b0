//! The objects whose contents a change of primary leaves behind.

use crate::{LeaderView, leader::alive, ndb, site};
use sempre_model::{
    MemberId,
    unreplicated::{self, Unreplicated, missing_on},
};

/// The objects that the primary last reported. A standby site returns those of the other site.
pub fn of_primary(view: &LeaderView) -> Vec<Unreplicated> {
    if view.record.is_standby_site() {
        return site::contact(view).map(|contact| contact.report.unreplicated).unwrap_or_default();
    }
    let heard = view.record.primary.as_ref().and_then(|primary| view.heard.get(primary));
    let database = heard.and_then(|heard| heard.observation.database.as_ref());
    database.map(|database| database.unreplicated.clone()).unwrap_or_default()
}

/// Adds the objects to the evidence of a change of primary, so that the history names them.
pub(crate) fn added_to(view: &LeaderView, mut evidence: Vec<String>) -> Vec<String> {
    evidence.extend(missing_on("another primary", &of_primary(view)));
    evidence
}

/// Why no failback begins. Only an operator's request or a failure may give up data.
pub fn failback_obstacle(view: &LeaderView) -> Option<&'static str> {
    (!of_primary(view).is_empty()).then_some("the primary has data that is not replicated")
}

/// Why a switchover that is not forced is refused while the primary has these objects.
pub fn switchover_objection(view: &LeaderView, objects: &[Unreplicated]) -> Option<String> {
    unreplicated::switchover_objection(objects).or_else(|| ndb::lock_objection(view))
}

/// The same for a restart of `member`, if another member would become the primary.
pub(crate) fn restart_objection(view: &LeaderView, member: &MemberId) -> Option<String> {
    let mut others = view.record.data_members().filter(|it| it.name != *member && it.can_lead());
    let moves_clients = view.record.primary.as_ref() == Some(member)
        && alive(view, member)
        && others.any(|it| alive(view, &it.name));
    unreplicated::switchover_objection(&of_primary(view)).filter(|_| moves_clients)
}
