//! Makes scheduled events follow the primary.
//!
//! A standby stores every replicated event as disabled on the replica, whether the event is enabled
//! or disabled on the primary. So the primary records the status of its events in a replicated
//! table, and the next primary restores the status from there. A record is valid only for the
//! definition that it was made of, identified by `LAST_ALTERED`. An event without a valid record
//! stays disabled.

use crate::{
    Error, Flavour, Result, Rows, Session, qualified, quoted, server::parameters::is_same,
};
use std::collections::BTreeMap;

const TABLE: &str = "mysql.sempre_events";
const COLUMNS: &str = "db VARBINARY(256) NOT NULL, name VARBINARY(256) NOT NULL, \
    altered VARBINARY(32) NOT NULL, enabled BOOL NOT NULL, PRIMARY KEY (db, name)";
const NO_SUCH_TABLE: u16 = 1146;
/// `LAST_ALTERED` has a resolution of one second, so it identifies a definition only after that
/// second has ended.
const EVENTS: &str = "SELECT EVENT_SCHEMA, EVENT_NAME, STATUS, LAST_ALTERED, LAST_ALTERED < NOW(), \
    DEFINER, CHARACTER_SET_CLIENT, COLLATION_CONNECTION FROM information_schema.EVENTS";

/// The parameter that switches the event scheduler.
pub const SCHEDULER: &str = "event_scheduler";

/// Schema and name.
type Key = (String, String);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Event {
    key: Key,
    /// None: disabled on the replica.
    enabled: Option<bool>,
    altered: String,
    /// `altered` is in the past.
    is_settled: bool,
    definer: String,
    character_set: String,
    collation: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Record {
    altered: String,
    enabled: bool,
}

/// What a primary has to do about its events.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct EventPlan {
    /// The events whose status must be restored, with that status.
    restore: Vec<(Event, bool)>,
    record: Vec<(Key, Record)>,
    forget: Vec<Key>,
    /// The names of the events that are disabled on the replica and have no valid record.
    pub unknown: Vec<String>,
    /// The number of enabled events.
    pub enabled: usize,
}

impl EventPlan {
    /// With `is_final`, no client can alter an event any more, so unsettled events are recorded too.
    fn new(events: Vec<Event>, mut records: BTreeMap<Key, Record>, is_final: bool) -> Self {
        let mut plan = Self::default();
        for event in events {
            let record =
                records.remove(&event.key).filter(|record| record.altered == event.altered);
            plan.enabled += usize::from(event.enabled == Some(true));
            match (event.enabled, record.map(|record| record.enabled)) {
                (None, None) => plan.unknown.push(name(&event.key)),
                (None, Some(enabled)) => plan.restore.push((event, enabled)),
                // The server disables an expired event without replicating that.
                (Some(true), Some(false)) => plan.restore.push((event, false)),
                (Some(enabled), recorded) => {
                    if recorded != Some(enabled) && (event.is_settled || is_final) {
                        plan.record.push((event.key, Record { altered: event.altered, enabled }));
                    }
                }
            }
        }
        plan.forget = records.into_keys().collect();
        plan
    }

    /// Whether nothing has to be written.
    pub fn is_empty(&self) -> bool {
        self.restore.is_empty() && self.record.is_empty() && self.forget.is_empty()
    }
}

fn name((schema, event): &Key) -> String {
    qualified(schema, event)
}

/// Whether the cluster's parameters switch the event scheduler on or off. None: they leave it off
/// by default, or disable it.
pub fn scheduler_wanted(flavour: Flavour, parameters: &BTreeMap<String, String>) -> Option<bool> {
    match parameters.get(SCHEDULER) {
        None => (flavour == Flavour::Mysql).then_some(true),
        Some(value) if value.eq_ignore_ascii_case("DISABLED") => None,
        Some(value) => Some(is_same(value, "ON")),
    }
}

impl Session {
    /// Compares the events with their records. `is_final`: the primary is about to be demoted.
    pub async fn plan_events(&mut self, is_final: bool) -> Result<EventPlan> {
        let event = |row: [String; 8]| {
            let [schema, name, status, altered, settled, definer, character_set, collation] = row;
            Event {
                key: (schema, name),
                enabled: (!status.contains("SIDE")).then_some(status == "ENABLED"),
                altered,
                is_settled: settled == "1",
                definer,
                character_set,
                collation,
            }
        };
        let events: Vec<_> = self.query(EVENTS).await?.texts::<8>().map(event).collect();
        if events.is_empty() {
            return Ok(EventPlan::default());
        }
        let select = format!("SELECT db, name, altered, enabled FROM {TABLE}");
        let rows = match self.query(&select).await {
            Err(Error::Server { code: NO_SUCH_TABLE, .. }) => Rows::default(),
            found => found?,
        };
        let record = |[schema, name, altered, enabled]: [String; 4]| {
            ((schema, name), Record { altered, enabled: enabled == "1" })
        };
        Ok(EventPlan::new(events, rows.texts::<4>().map(record).collect(), is_final))
    }

    /// Executes a plan. The statements are replicated and wait for standbys like any commit. An
    /// event that cannot be altered does not keep the others from being restored.
    pub async fn execute_plan(&mut self, plan: EventPlan) -> Result<()> {
        let mut outcome = Ok(());
        for (event, enabled) in &plan.restore {
            outcome = outcome.and(self.alter_event(event, *enabled).await);
        }
        let row = |((schema, name), record): &(Key, Record)| {
            let altered = quoted(&record.altered);
            format!("({}, {}, {altered}, {})", quoted(schema), quoted(name), record.enabled)
        };
        if !plan.record.is_empty() {
            let rows: Vec<_> = plan.record.iter().map(row).collect();
            let replace = format!("REPLACE INTO {TABLE} VALUES {}", rows.join(", "));
            match self.query(&replace).await {
                Err(Error::Server { code: NO_SUCH_TABLE, .. }) => {
                    let create =
                        format!("CREATE TABLE IF NOT EXISTS {TABLE} ({COLUMNS}) ENGINE = InnoDB");
                    self.run([create, replace]).await?;
                }
                written => drop(written?),
            }
        }
        for (schema, name) in &plan.forget {
            let (schema, name) = (quoted(schema), quoted(name));
            self.run([format!("DELETE FROM {TABLE} WHERE db = {schema} AND name = {name}")])
                .await?;
        }
        outcome
    }

    /// `ALTER EVENT` replaces the definer, the character set and the collation of the event with
    /// those of the session, so all three are given.
    async fn alter_event(&mut self, event: &Event, enabled: bool) -> Result<()> {
        let definer = match event.definer.rsplit_once('@') {
            Some((user, host)) if !host.is_empty() => format!("{}@{}", quoted(user), quoted(host)),
            // A role of MariaDB.
            _ => quoted(event.definer.trim_end_matches('@')),
        };
        let status = if enabled { "ENABLE" } else { "DISABLE" };
        let alter = format!("ALTER DEFINER = {definer} EVENT {} {status}", name(&event.key));
        let character_set = quoted(&event.character_set);
        let encode = format!("SELECT HEX(CONVERT({} USING {character_set}))", quoted(&alter));
        let encoded = hex::decode(self.query(&encode).await?.value()).unwrap_or_default();
        let collation = quoted(&event.collation);
        self.run([format!(
            "SET character_set_client = {character_set}, collation_connection = {collation}"
        )])
        .await?;
        let outcome = self.query_bytes(&encoded).await;
        self.set_up().await?;
        outcome.map(drop)
    }

    /// Switches the event scheduler, unless it was disabled at server start. Returns whether it
    /// changed.
    pub async fn set_scheduler(&mut self, on: bool) -> Result<bool> {
        let (from, to) = if on { ("OFF", "ON") } else { ("ON", "OFF") };
        if self.query(&format!("SELECT @@global.{SCHEDULER}")).await?.value() != from {
            return Ok(false);
        }
        self.run([format!("SET GLOBAL {SCHEDULER} = {to}")]).await.map(|()| true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(name: &str, enabled: Option<bool>, altered: &str) -> Event {
        let key = ("t".to_owned(), name.to_owned());
        Event { key, enabled, altered: altered.into(), is_settled: true, ..Event::default() }
    }

    fn record(event: &Event, altered: &str, enabled: bool) -> (Key, Record) {
        (event.key.clone(), Record { altered: altered.into(), enabled })
    }

    #[test]
    fn status_is_restored_only_from_a_record_of_the_same_definition() {
        let [on, off, altered] = ["on", "off", "altered"].map(|name| event(name, None, "2"));
        let records =
            [record(&on, "2", true), record(&off, "2", false), record(&altered, "1", true)];
        let plan = EventPlan::new(vec![on.clone(), off.clone(), altered], records.into(), false);
        assert_eq!(plan.restore, [(on, true), (off, false)]);
        assert_eq!(plan.unknown, ["`t`.`altered`"]);
    }

    #[test]
    fn event_altered_in_this_second_is_recorded_only_before_a_demotion() {
        let new = Event { is_settled: false, ..event("new", Some(true), "1") };
        let plan = |is_final| EventPlan::new(vec![new.clone()], BTreeMap::new(), is_final);
        assert!(plan(false).is_empty());
        assert_eq!(plan(true).record, [record(&new, "1", true)]);
    }
}
