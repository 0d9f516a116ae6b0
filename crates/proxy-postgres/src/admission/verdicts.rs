//! Shares the verdicts of one failover among sessions.
//!
//! The catalog query is expensive on a new backend, and the sessions of an application use the same
//! few tables. One session at a time asks, and the others use its answer if it covers their names.

use super::Admission;
use sempre_model::replay::ReplayFailure;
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
    read_only: References,
    replayable: References,
    refused: Vec<(References, ReplayFailure)>,
}

impl Verdicts {
    /// The verdicts for a scope: a server, a database, and the schemas and operators in question.
    pub fn of(scope: String) -> Shared {
        let mut scopes = lock(&SCOPES);
        scopes.retain(|_, (since, _)| since.elapsed() < LIFETIME);
        scopes.entry(scope).or_insert_with(|| (Instant::now(), Shared::default())).1.clone()
    }

    pub fn get(&self, asked: &References) -> Option<Admission> {
        let (known, admission) = match asked.writes {
            true => (&self.replayable, Admission::Replayable),
            false => (&self.read_only, Admission::ReadOnly),
        };
        if known.includes(asked) {
            return Some(admission);
        }
        let refused = self.refused.iter().find(|(refused, _)| asked.includes(refused));
        refused.map(|(_, why)| Admission::Refused(*why))
    }

    pub fn add(&mut self, asked: References, admission: Admission) {
        if let Admission::Refused(why) = admission {
            self.refused.push((asked, why));
            return;
        }
        if admission == Admission::ReadOnly {
            self.read_only.names.extend(asked.names.iter().cloned());
            self.read_only.signs.extend(&asked.signs);
        }
        self.replayable.names.extend(asked.names);
        self.replayable.signs.extend(asked.signs);
    }
}
