//! Cancellation of backups and scheduled drills. The member stops a worker whose request has ended.

use super::resolve_name;
use sempre_api::{ActionError, codes};
use sempre_model::{
    ClusterState,
    backup::{BackupChange, SourceId},
    operation::BY_OPERATOR,
};

/// The change that ends the job of a file set, of an image, or else of the database.
pub(super) fn change(
    state: &ClusterState,
    repository: Option<&str>,
    files: Option<String>,
    images: Option<String>,
    drill: bool,
) -> Result<BackupChange, ActionError> {
    let refused = |why: String| codes::REFUSED.error("nothing was cancelled", why);
    let id = match (files, images) {
        (Some(_), Some(_)) => return Err(refused("name a file set or an image, not both".into())),
        (Some(name), None) => SourceId::Files(name),
        (None, Some(name)) => SourceId::Image(name),
        (None, None) => SourceId::Database(resolve_name(state, repository)?.to_owned()),
    };
    let job = match (drill, id.is_database()) {
        (true, _) => format!("scheduled drill {}", id.phrase("of")),
        (false, true) => format!("base backup {}", id.phrase("to")),
        (false, false) => format!("backup of {id}"),
    };
    let why = BY_OPERATOR.to_owned();
    let change = state.backups.source(&id).and_then(|source| match drill {
        true => source.drill.map(|_| id.end_drill(Err(why))),
        false => source.request.map(|it| id.end_backup(it.version, Err(why), Vec::new())),
    });
    change.ok_or_else(|| refused(format!("no {job} is running")))
}
