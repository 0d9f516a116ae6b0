//! Decides whether statements may run a second time (ADR 93).
//!
//! The lexer lists the names in the statements. The catalog query `walk.sql` follows them to all
//! functions that may run. The bodies of those functions give more names, until none is new.

pub(crate) mod catalog;
#[cfg(test)]
pub(crate) mod tests;
mod verdicts;

use crate::{
    exchange::{Exchange, ExchangeError},
    generated_keys::reads_last_value,
};
use catalog::Position;
use sempre_model::replay::ReplayFailure;
use sempre_wire::pg::state::{Exclusion, Footprint, Language, References};
use std::collections::BTreeSet;
use verdicts::Verdicts;

/// The deepest nesting of functions that is followed. Each level takes one query.
const DEPTH_MAX: usize = 8;

const WALK: &str = include_str!("admission/walk.sql");
/// Identifies the server and its role, the database, the schemas that the names `$1` can refer to,
/// and the operators that consist of the characters `$2`.
const SCOPE: &str = "select extract(epoch from pg_postmaster_start_time()), pg_is_in_recovery(), \
    current_database(), current_setting('sempre.schemas'), \
    array(select oid from pg_namespace where nspname = any ($1::name[]) order by 1), \
    array(select oid from pg_operator \
        where oid >= 16384 and translate(oprname, $2::text || '=<>!~*', '') = '' order by 1)";
/// Lower OIDs belong to built-in objects.
const FIRST_USER_OID: u32 = 16384;

const EXCLUDED: Admission = Err(ReplayFailure::Excluded);

/// What statements may do, if a rollback undoes all of it. Otherwise they must not run again.
pub(crate) type Admission = Result<Reach, ReplayFailure>;

/// What statements may do, with the objects that they use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Reach {
    /// They may write, or lock through an object. Otherwise they had no effect, whether or not they
    /// ended.
    pub writes: bool,
    /// A function, a trigger, a policy, a rule or a changed view reads rows that it may not lock.
    pub reads_tables: bool,
    /// A function that a query can call may write.
    pub has_writer: bool,
}

/// The result of a walk through the catalog.
pub(crate) struct Findings {
    pub reach: Reach,
    /// The references in the bodies of the functions that were reached.
    pub bodies: References,
    /// An object other than a column default reads the clock.
    pub reads_clock: bool,
    /// The tables and columns whose defaults do.
    pub clock_defaults: BTreeSet<(String, String)>,
}

fn refusal(exclusion: Exclusion) -> ReplayFailure {
    match exclusion {
        Exclusion::Disabled => ReplayFailure::Disabled,
        Exclusion::Unsafe => ReplayFailure::Excluded,
    }
}

/// Judges `texts`: each Query text, and the text of each executed prepared statement. `types` are
/// the declared types of their parameters. The session's state must be restored, and no transaction
/// may be open. Notifications that arrive meanwhile stay unread in `server`. The caller limits the
/// time.
pub(crate) async fn admit(
    server: &mut Exchange<'_>,
    texts: &[&[u8]],
    types: &[u32],
) -> Result<Admission, ExchangeError> {
    let mut asked = References::default();
    let mut texts = texts.iter().filter(|text| !reads_last_value(text));
    if let Err(exclusion) = texts.try_for_each(|text| asked.read(text, Language::Sql)) {
        return Ok(Err(refusal(exclusion)));
    }
    let types = types.iter().filter(|oid| **oid >= FIRST_USER_OID);
    asked.names.extend(types.map(|oid| ('t', oid.to_string())));
    let names = catalog::array(asked.names.iter().map(|(_, name)| name.clone()));
    let signs: String = asked.signs.iter().collect();
    let Some(scope) = catalog::query(server, Position::Idle, SCOPE, &[&names, &signs]).await?
    else {
        return Ok(EXCLUDED);
    };
    if !scope.is_on {
        return Ok(Err(ReplayFailure::Disabled));
    }
    if asked.needs_standard_syntax && !scope.is_standard {
        return Ok(EXCLUDED);
    }
    let shared = Verdicts::of(format!("{:?}", (&scope.rows, scope.is_standard, asked.any_schema)));
    let mut verdicts = shared.lock().await;
    if let Some(known) = verdicts.get(&asked) {
        return Ok(known);
    }
    let Some(found) = follow(server, Position::Idle, &asked).await? else { return Ok(EXCLUDED) };
    // A function that sets the search path changes the meaning of other names too.
    let is_shared = !found.as_ref().is_ok_and(|found| found.bodies.any_schema);
    let admission = found.map(|found| found.reach);
    if is_shared {
        verdicts.add(asked, admission);
    }
    Ok(admission)
}

/// Follows the names to all objects that they can reach. `None`: the catalog could not be read.
pub(crate) async fn follow(
    server: &mut Exchange<'_>,
    position: Position,
    asked: &References,
) -> Result<Option<Result<Findings, ReplayFailure>>, ExchangeError> {
    // The settings in a function's definition apply only while it runs.
    let (mut bodies, mut definitions) = (References::default(), References::default());
    let (mut functions, mut triggers) = (Footprint::default(), Footprint::default());
    let (mut clock_defaults, mut previous) = (BTreeSet::new(), None);
    for _level in 0..=DEPTH_MAX {
        let names = catalog::array(
            asked.names.union(&bodies.names).map(|(kind, name)| format!("{kind}{name}")),
        );
        let signs: String = asked.signs.union(&bodies.signs).collect();
        let has_bodies = !bodies.names.is_empty();
        let any_schema =
            asked.any_schema || bodies.any_schema || (has_bodies && definitions.any_schema);
        let parameters = [names, signs, any_schema.to_string()];
        if previous.as_ref() == Some(&parameters) {
            let reach = Reach {
                writes: asked.writes || bodies.writes || functions.locks || triggers.locks,
                reads_tables: functions.reads_tables || triggers.reads_tables,
                has_writer: functions.writes,
            };
            let reads_clock = functions.reads_clock || triggers.reads_clock;
            return Ok(Some(Ok(Findings { reach, bodies, reads_clock, clock_defaults })));
        }
        let values = parameters.each_ref().map(String::as_str);
        let Some(answer) = catalog::query(server, position, WALK, &values).await? else {
            return Ok(None);
        };
        previous = Some(parameters);
        for row in &answer.rows {
            let [verdict, detail] = &row[..] else { return Ok(None) };
            let mut read = Ok(());
            match verdict.as_str() {
                "sql" | "plpgsql" | "trigger" => {
                    let language = if verdict == "sql" { Language::Sql } else { Language::PlPgSql };
                    read = bodies.read(detail.as_bytes(), language);
                    let all = if verdict == "trigger" { &mut triggers } else { &mut functions };
                    all.add_body(detail);
                }
                "setting" => {
                    let (name, value) = detail.split_once('=').unwrap_or_default();
                    read = definitions.setting(name, value);
                }
                "writes" => bodies.writes = true,
                "reads" => functions.reads_tables = true,
                "clock" => functions.reads_clock = true,
                "default" => {
                    let (table, column) = detail.split_once('\u{1f}').unwrap_or_default();
                    clock_defaults.insert((table.to_owned(), column.to_owned()));
                }
                _ => read = Err(Exclusion::Unsafe),
            }
            if let Err(exclusion) = read {
                return Ok(Some(Err(refusal(exclusion))));
            }
        }
        if bodies.needs_standard_syntax && !answer.is_standard {
            break;
        }
    }
    Ok(Some(Err(ReplayFailure::Excluded)))
}
