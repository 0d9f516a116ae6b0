//! Finds what depends on a member that is to be removed.

use sempre_model::{ClusterState, MemberId, backup::StoreAt};

/// Describes what stops working without the member.
pub fn effects(record: &ClusterState, name: &MemberId) -> Vec<String> {
    let (backups, mut effects) = (&record.backups, Vec::new());
    let others = || record.members.values().filter(|member| member.name != *name);
    for (repository, known) in &backups.repositories {
        if matches!(&known.store, StoreAt::Member(on) if on.member == *name) {
            effects.push(format!("repository {repository} is stored on {name}, so its backups can be neither made nor restored"));
        } else if known.is_reached_by(name) && !others().any(|m| known.is_reached_by(&m.name)) {
            effects.push(format!(
                "no other member can access repository {repository}, so its backups stop"
            ));
        }
    }
    for source in backups.sources().filter(|it| it.member.as_ref() == Some(name)) {
        effects.push(format!("{} is on {name}, so its backups stop", source.id));
    }
    for member in others().filter(|member| member.tags.replicate_from.as_ref() == Some(name)) {
        let standby = &member.name;
        effects.push(format!("the tag replicate_from of {standby} names {name}, so {standby} replicates from the primary"));
    }
    if record.policy.preferred_member == name.as_str() {
        effects.push(format!("preferred_member names {name}, so it has no effect"));
    }
    for operation in record.operations.running().filter(|it| it.member.as_ref() == Some(name)) {
        effects.push(format!(
            "operation {}, the {}, cannot complete",
            operation.id,
            operation.title()
        ));
    }
    effects
}
