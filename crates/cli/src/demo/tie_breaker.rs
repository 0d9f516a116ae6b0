//! The tie-breaker of a demo with two members.

use super::{STEP_TIMEOUT, client, plan::Plan};
use crate::{
    arguments::{DemoArgs, TieBreakerTask},
    terminal::fail::Fail,
};
use sempre_api::BackupRequest;
use sempre_model::backup::StoreAt;

/// Refuses options that cannot have a tie-breaker, before anything is created.
pub fn check(how: &DemoArgs) -> Result<(), Fail> {
    let (why, next) = match how.tie_breaker {
        true if how.engine.topology_for(how.topology).counts_own_votes() => (
            "this database counts its own votes",
            "Use PostgreSQL, MariaDB or MySQL with standbys.",
        ),
        true if how.members != 2 => ("a tie-breaker is for two members", "Add --members 2."),
        _ => return Ok(()),
    };
    Err(Fail::usage("--tie-breaker cannot be used", why, next))
}

/// Creates a repository, and makes it the tie-breaker.
pub async fn set(plan: &Plan) -> Result<(), Fail> {
    let (client, repository) = (client(&plan.members[0])?, "main".to_owned());
    let store = StoreAt::Folder(plan.dir.join("repository"));
    let init = BackupRequest::Init { name: repository.clone(), store, members: Vec::new() };
    client.backups::<serde_json::Value>(&init, STEP_TIMEOUT).await?;
    client.act(&TieBreakerTask::Set { repository }.into()).await?;
    Ok(())
}
