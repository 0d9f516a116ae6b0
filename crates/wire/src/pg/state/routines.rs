//! Finds the stored code of a database that may change a session, and the names through which a
//! statement reaches that code.

use super::Effects;
use std::collections::{BTreeMap, BTreeSet};

/// Returns the row `v`, with a version of the database's stored code. The version begins with a
/// digest of the defaults of roles and databases.
pub const VERSION_QUERY: &[u8] =
    concat!("select 'v', '', ", include_str!("version.sql")).as_bytes();

/// Returns the row of [`VERSION_QUERY`], and these rows:
///
/// | Kind | Name | Value |
/// |---|---|---|
/// | `f` | a routine that may change a session | the beginning of its source |
/// | `h` | a relation or domain | the same for its rule, default, constraint or policy |
/// | `g` | | more of the source in the row before |
/// | `n` | a routine in a language that is not analyzed | |
/// | `c` | a routine | a name that it calls, or may write to |
/// | `k` | a routine | a name that it calls or reads |
/// | `j` | a relation, domain, operator or command | a name that each use of it uses |
/// | `w` | a relation or domain | a name that a write to it uses |
///
/// A cast has the empty name. Languages 12 and 13 are `internal` and `c`. The patterns use no
/// backslash, whose meaning depends on the session's settings. Printing a parsed expression locks
/// its tables, so that is done only if it calls a built-in function that changes a session.
pub const ROUTINES_QUERY: &[u8] = concat!(
    "with version(v) as (select ",
    include_str!("version.sql"),
    "), ",
    include_str!("routines.sql")
)
.as_bytes();

const FOREIGN: &str = "global variables of a procedural language";
/// The longest identifier, bytes.
const NAME_MAX: usize = 63;
const WRITES: [&str; 6] = ["insert", "update", "delete", "merge", "truncate", "copy"];

/// What the code behind a name may leave in a session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Reach {
    /// See [`Effects::lasting`].
    lasting: bool,
    /// One of [`Effects::unreadable`].
    unreadable: Option<&'static str>,
    /// See [`Effects::possible`].
    possible: Option<&'static str>,
    /// A statement need not write to run the code.
    by_reading: bool,
}

impl Reach {
    fn of(source: &str) -> (Self, BTreeSet<String>) {
        let mut effects = Effects::default();
        effects.read_routine(source);
        let (lasting, possible) = (effects.lasting, effects.possible);
        let unreadable = effects.unreadable.first().copied();
        (Self { lasting, unreadable, possible, by_reading: true }, effects.settings)
    }

    fn with(self, other: Self) -> Self {
        Self {
            lasting: self.lasting || other.lasting,
            unreadable: self.unreadable.or(other.unreadable),
            possible: self.possible.or(other.possible),
            by_reading: self.by_reading || other.by_reading,
        }
    }
}

/// What a name denotes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Routine,
    /// Anything that runs code without a call: a table, view, domain, operator, cast or command.
    Object,
}

/// How one name uses another.
#[derive(Clone, Copy, Debug)]
enum Use {
    /// It may read and write.
    Any,
    Reads,
    /// It reads or writes as the statement does.
    Forwards,
    /// Only a write to the first name uses the second.
    OnWrite,
}

/// The rows of [`VERSION_QUERY`] or [`ROUTINES_QUERY`].
#[derive(Debug, Default)]
pub struct RoutineRows {
    version: Option<String>,
    sources: Vec<(Kind, String, String)>,
    foreign: Vec<String>,
    /// For each name, those that use it.
    users: BTreeMap<String, Vec<(Kind, String, Use)>>,
}

impl RoutineRows {
    /// Takes a row. False: it is not one of these queries.
    pub fn take(&mut self, [kind, name, value]: [&[u8]; 3]) -> bool {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let users = &mut self.users;
        let mut uses = |user: Kind, how: Use| {
            users.entry(text(value)).or_default().push((user, text(name), how));
        };
        match kind {
            b"v" => self.version = Some(text(value)),
            b"f" => self.sources.push((Kind::Routine, text(name), text(value))),
            b"h" => self.sources.push((Kind::Object, text(name), text(value))),
            b"g" => {
                if let Some((_, _, source)) = self.sources.last_mut() {
                    source.push_str(&text(value));
                }
            }
            b"n" => self.foreign.push(text(name)),
            b"c" => uses(Kind::Routine, Use::Any),
            b"k" => uses(Kind::Routine, Use::Reads),
            b"j" => uses(Kind::Object, Use::Forwards),
            b"w" => uses(Kind::Object, Use::OnWrite),
            _ => return false,
        }
        true
    }

    /// None: neither query has run.
    pub fn version(&self) -> Option<&str> {
        self.version.as_deref()
    }

    /// Evaluates the rows of [`ROUTINES_QUERY`].
    pub fn finish(self) -> Routines {
        let version = self.version.unwrap_or_default();
        let mut all = Routines { version, ..Routines::default() };
        let foreign = Reach { possible: Some(FOREIGN), by_reading: true, ..Reach::default() };
        let mut reached: Vec<(Kind, &String, Reach)> =
            self.foreign.iter().map(|name| (Kind::Routine, name, foreign)).collect();
        for (kind, name, source) in &self.sources {
            let (reach, settings) = Reach::of(source);
            all.settings.extend(settings);
            if reach.lasting || reach.possible.is_some() {
                reached.push((*kind, name, reach));
            }
        }
        while let Some((kind, name, reach)) = reached.pop() {
            let names = if kind == Kind::Routine { &mut all.routines } else { &mut all.objects };
            let known = names.entry(name.clone()).or_default();
            let reach = known.with(reach);
            if std::mem::replace(known, reach) == reach {
                continue;
            }
            for (kind, user, how) in self.users.get(name).into_iter().flatten() {
                let by_reading = match how {
                    Use::Reads if !reach.by_reading => continue,
                    Use::Any | Use::Reads => true,
                    Use::Forwards => reach.by_reading,
                    Use::OnWrite => false,
                };
                reached.push((*kind, user, Reach { by_reading, ..reach }));
            }
        }
        let is_word = |name: &str| !name.is_empty() && name.bytes().all(is_word_byte);
        all.irregular = all.objects.keys().filter(|name| !is_word(name)).cloned().collect();
        all
    }
}

fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}

/// The state that stored code may have left in a session, described for an error message.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Suspicion {
    /// State that the next state query finds.
    pub readable: Option<Box<str>>,
    /// State that no query finds.
    pub unreadable: Option<Box<str>>,
}

impl Suspicion {
    fn add(&mut self, name: &str, reach: &Reach) {
        if reach.lasting && self.readable.is_none() {
            let state = "settings, locks or temporary objects that were not read before the server was lost";
            self.readable = Some(format!("{state} (from the stored code of \"{name}\")").into());
        }
        if self.unreadable.is_none()
            && let Some(state) = reach.unreadable.or(reach.possible)
        {
            self.unreadable = Some(format!("{state} (from the stored code of \"{name}\")").into());
        }
    }
}

/// The stored code of a database that may change a session beyond the transaction. Names count
/// without their schema.
#[derive(Debug, Default)]
pub struct Routines {
    /// Empty: the code was not read yet.
    pub version: String,
    /// The custom settings that it sets.
    pub settings: BTreeSet<String>,
    routines: BTreeMap<String, Reach>,
    objects: BTreeMap<String, Reach>,
    /// The names among `objects` that are not a word. `?` stands for a character outside ASCII.
    irregular: Vec<String>,
}

impl Routines {
    /// A digest of the defaults of roles and databases.
    pub fn defaults(&self) -> Option<i64> {
        self.version.split('/').next()?.parse().ok()
    }

    /// Whether a call may change a session.
    pub fn has_routines(&self) -> bool {
        !self.routines.is_empty()
    }

    /// Whether a statement may change a session without a call.
    pub fn has_objects(&self) -> bool {
        !self.objects.is_empty()
    }

    /// Whether one of these may change a session beyond the transaction.
    pub fn any_lasting(&self, called: &BTreeSet<String>) -> bool {
        called.iter().any(|name| self.routines.get(name).is_some_and(|reach| reach.lasting))
    }

    /// State that one of these may have created and that cannot be read from the server.
    pub fn unreadable(&self, called: &BTreeSet<String>) -> Option<String> {
        called.iter().find_map(|name| {
            let state = self.routines.get(name)?.unreadable?;
            Some(format!("{state} (in the function {name})"))
        })
    }

    /// Adds what calls of these routines may leave.
    pub fn suspect_calls(&self, called: &BTreeSet<String>, suspicion: &mut Suspicion) {
        for (name, reach) in called.iter().filter_map(|name| self.routines.get_key_value(name)) {
            suspicion.add(name, reach);
        }
    }

    /// Adds what the objects that a text names may leave.
    pub fn suspect_text(&self, text: &[u8], suspicion: &mut Suspicion) {
        let words = || text.split(|byte| !is_word_byte(*byte)).filter(|word| !word.is_empty());
        let is_write =
            |word: &[u8]| WRITES.iter().any(|it| word.eq_ignore_ascii_case(it.as_bytes()));
        let mut add = |name: &str| {
            if let Some(reach) = self.objects.get(name)
                && (reach.by_reading || words().any(is_write))
            {
                suspicion.add(name, reach);
            }
        };
        let mut buffer = [0; NAME_MAX];
        for word in words() {
            let length = word.len().min(NAME_MAX);
            let lower = &mut buffer[..length];
            lower.copy_from_slice(&word[..length]);
            lower.make_ascii_lowercase();
            add(std::str::from_utf8(lower).unwrap_or_default());
        }
        for name in &self.irregular {
            let is_named = name.is_empty()
                || name.contains('?') && !text.is_ascii()
                || text.windows(name.len()).any(|at| at.eq_ignore_ascii_case(name.as_bytes()));
            if is_named {
                add(name.as_str());
            }
        }
    }

    /// Adds what statements may have left that were checked against the `earlier` version. They
    /// called these routines, and may have named any object unless their `texts` are known.
    pub fn suspect_changes(
        &self,
        earlier: &Self,
        called: &BTreeSet<String>,
        texts: Option<&[u8]>,
        suspicion: &mut Suspicion,
    ) {
        for (name, reach) in &self.routines {
            if called.contains(name) && earlier.routines.get(name) != Some(reach) {
                suspicion.add(name, reach);
            }
        }
        if let Some(texts) = texts {
            return self.suspect_text(texts, suspicion);
        }
        for (name, reach) in &self.objects {
            if earlier.objects.get(name) != Some(reach) {
                suspicion.add(name, reach);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn routines(rows: &[[&str; 3]]) -> Routines {
        let mut all = RoutineRows::default();
        for row in rows {
            assert!(all.take(row.map(str::as_bytes)));
        }
        all.finish()
    }

    fn called(name: &str) -> BTreeSet<String> {
        BTreeSet::from([name.to_owned()])
    }

    #[test]
    fn effects_reach_the_callers_of_a_routine() {
        let routines = routines(&[
            ["v", "", "-3/9"],
            ["f", "put", "perform set_config('app.' || k, v, false)"],
            ["f", "tenant", "perform set_config('app.ten"],
            ["g", "tenant", "ant', v, true)"],
            ["f", "grab", "perform pg_advisory_lock(1)"],
            ["k", "outer", "grab"],
            ["c", "outer", "put"],
            ["c", "put", "outer"],
        ]);
        assert_eq!(routines.defaults(), Some(-3));
        assert_eq!(routines.settings, called("app.tenant"));
        assert!(routines.any_lasting(&called("grab")) && !routines.any_lasting(&called("tenant")));
        assert_eq!(routines.unreadable(&called("grab")), None);
        assert!(routines.unreadable(&called("outer")).unwrap().contains("computed"));
    }

    #[test]
    fn trigger_is_reached_only_by_a_write() {
        let routines = routines(&[
            ["f", "grab", "perform pg_advisory_lock(1)"],
            ["w", "jobs", "grab"],
            ["j", "open_jobs", "jobs"],
            ["j", "###", "grab"],
            ["k", "counts", "jobs"],
            ["c", "adds", "jobs"],
        ]);
        for (text, is_suspect) in [
            ("INSERT INTO public.\"Jobs\" VALUES (1)", true),
            ("delete from open_jobs", true),
            ("select 1###2", true),
            ("select * from jobs, open_jobs", false),
            ("insert into old_jobs values (1)", false),
        ] {
            let mut suspicion = Suspicion::default();
            routines.suspect_text(text.as_bytes(), &mut suspicion);
            assert_eq!(suspicion.readable.is_some(), is_suspect, "{text}");
        }
        assert!(routines.any_lasting(&called("adds")) && !routines.any_lasting(&called("counts")));
    }

    #[test]
    fn only_code_that_has_changed_is_suspected_afterwards() {
        let now = routines(&[["n", "caches", "-"], ["w", "jobs", "caches"]]);
        let mut suspicion = Suspicion::default();
        now.suspect_changes(&now, &called("caches"), None, &mut suspicion);
        assert_eq!(suspicion, Suspicion::default());
        now.suspect_changes(&Routines::default(), &called("other"), None, &mut suspicion);
        assert!(suspicion.unreadable.unwrap().contains(FOREIGN));
    }
}
