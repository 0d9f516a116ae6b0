//! Copies the primary's triggers. When one SQL node alters or truncates a table, the others lose the
//! triggers of that table.

use crate::{
    definitions::{self, DEFINITIONS, Definitions},
    member::NdbMember,
    sql_node::rows,
};
use anyhow::Result;
use sempre_mysql::Session;
use std::time::Duration;

/// The peer call that returns the [`names`] of a member's triggers.
pub const NAMES: &str = "ndb/triggers";
/// The peer call that runs [`copy`].
pub const COPY: &str = "ndb/copy-triggers";
/// How long a switchover waits for that.
pub const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(3);

/// The names that the triggers have as definitions.
pub async fn names(session: &mut Session) -> Result<Vec<String>> {
    let all = rows(session, "SELECT TRIGGER_SCHEMA, TRIGGER_NAME FROM information_schema.TRIGGERS")
        .await?;
    Ok(all.iter().map(|[schema, name]| format!("trigger {schema}.{name}")).collect())
}

/// Creates the triggers of the primary that this SQL node lacks.
pub async fn copy(member: &NdbMember) -> Result<()> {
    let Some(primary) = member.record().primary.clone().filter(|it| *it != member.config.name)
    else {
        return Ok(());
    };
    let mut session = member.session().await?;
    let (own, mut missing) =
        (names(&mut session).await?, member.call::<Vec<String>>(&primary, NAMES, &()).await?);
    missing.retain(|name| !own.contains(name));
    if !missing.is_empty() {
        let mut all = member.call::<Definitions>(&primary, DEFINITIONS, &()).await?.programs;
        all.retain(|it| missing.contains(&it.name));
        // A trigger of a table that only the primary has cannot be created. The audit reports both.
        definitions::create(&mut session, &all).await?;
    }
    Ok(())
}
