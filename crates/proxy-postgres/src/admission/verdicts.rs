//! Shares the verdicts of one failover among sessions.
//!
//! The catalog query is expensive on a new backend, and the sessions of an application use the same
//! few tables. One session at a time asks, and the others use its answer if it covers their names.

use super::{Admission, Reach};
use sempre_route::lock;
use sempre_wire::pg::state::References;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

/// How long verdicts are used. A later change of the new primary's schema does not matter to them,
/// because it had no part in the first execution.
const LIFETIME: Duration = Duration::from_secs(2);

type Shared = Arc<tokio::sync::Mutex<Verdicts>>;

static SCOPES: Mutex<BTreeMap<String, (Instant, Shared)>> = Mutex::new(BTreeMap::new());

/// What is known of the names in one scope.
#[derive(Default)]
pub(super) struct Verdicts {
    /// Names whose objects neither write nor read other rows.
    read_only: References,
    /// Names whose objects may write, but only with the values that they are given.
    plain: References,
    /// The other verdicts, each for one set of names.
    others: Vec<(References, Admission)>,
}

impl Verdicts {
    /// The verdicts for a scope: a server, a database, and the schemas and operators in question.
    pub fn of(scope: String) -> Shared {
        let mut scopes = lock(&SCOPES);
        scopes.retain(|_, (since, _)| since.elapsed() < LIFETIME);
        scopes.entry(scope).or_insert_with(|| (Instant::now(), Shared::default())).1.clone()
    }

    pub fn get(&self, asked: &References) -> Option<Admission> {
        let known = if asked.writes { &self.plain } else { &self.read_only };
        if known.includes(asked) {
            return Some(Ok(Reach { writes: asked.writes, ..Reach::default() }));
        }
        self.others.iter().find(|(known, _)| known == asked).map(|(_, admission)| *admission)
    }

    pub fn add(&mut self, asked: References, admission: Admission) {
        if let Ok(Reach { writes, reads_tables: false, has_writer: false }) = admission {
            let read_only = (!writes).then_some(&mut self.read_only);
            for known in read_only.into_iter().chain([&mut self.plain]) {
                known.names.extend(asked.names.iter().cloned());
                known.signs.extend(&asked.signs);
            }
        }
        self.others.push((asked, admission));
    }
}
