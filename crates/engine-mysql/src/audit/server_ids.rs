//! Warns of outside replicas that have the server id of a future primary.
//!
//! The server id of a primary is its generation. A replica skips the transactions that have its own
//! server id. It reports an error only while it is connected to the primary that has that id.

use anyhow::Result;
use sempre_model::{Condition, Generation, MemberId, Warning};
use sempre_mysql::{Flavour, Session};

/// An operator has this many changes of primary in which to give the replica another id.
const GENERATIONS_AHEAD: u64 = 100;
/// The advised ids are this far above the generation, which no cluster reaches.
const SAFE_DISTANCE: u64 = 1_000_000;

pub(super) async fn audit(
    me: &MemberId,
    generation: Generation,
    session: &mut Session,
) -> Result<Vec<Warning>> {
    let statement = match session.flavour() {
        Flavour::Mariadb => "SHOW SLAVE HOSTS",
        Flavour::Mysql => "SHOW REPLICAS",
    };
    let replicas = session.query(statement).await?.rows;
    let ids = replicas.iter().filter_map(|row| row.first()?.as_deref()?.parse::<u64>().ok());
    Ok(ids.filter_map(|id| warning(me, generation, id)).collect())
}

fn warning(me: &MemberId, generation: Generation, id: u64) -> Option<Warning> {
    (id.checked_sub(generation.0)? <= GENERATIONS_AHEAD).then(|| {
        Condition::ReplicaServerId.of_part(me, id).warning(
            format!("a replica of {me} that is not a member has the server id {id}"),
            format!("the primary of generation {id} has the same id, and the replica can skip its transactions without an error"),
            format!("Join the replica, or give it a `server_id` above {}.", generation.0 + SAFE_DISTANCE),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use sempre_mysql::gtid::STANDBY_IDS;

    #[test]
    fn only_ids_of_the_present_and_the_next_generations_are_reported() {
        let me = MemberId::new("a").unwrap();
        let is_reported = |id: u64| warning(&me, Generation(7), id).is_some();
        assert_eq!([7, 8, 107].map(is_reported), [true; 3]);
        assert_eq!([6, 108, u64::from(STANDBY_IDS)].map(is_reported), [false; 3]);
    }
}
