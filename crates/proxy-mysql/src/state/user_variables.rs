//! The session's user variables (`@name`), with their types and collations.
//!
//! MariaDB lists them. MySQL has no list that every account can read, so there the names come from
//! the text of statements.

use super::{Outcome, variables::Variables};
use crate::{
    internal_query::{QueryError, Value, ascii, query, string},
    server_connection::Server,
};
use sempre_wire::my::{
    quote::raw_identifier,
    row::Kind,
    text::{Counts, Effects, VARIABLES_MAX},
};
use std::collections::BTreeMap;

/// Maximum total size of the stored values.
const VALUES_MAX: usize = 384 * 1024;

/// The value of one variable.
#[derive(Clone)]
pub(super) struct Variable {
    /// None is NULL.
    pub bytes: Value,
    kind: Kind,
    charset: String,
    collation: String,
}

impl Variable {
    const UNSET: Self =
        Self { bytes: None, kind: Kind::Text, charset: String::new(), collation: String::new() };

    /// The command that gives a variable this value.
    pub fn assign(&self, name: &[u8]) -> Vec<u8> {
        let Self { bytes, kind, charset, collation } = self;
        let number = || bytes.as_deref().map_or("NULL".into(), ascii);
        let literal = match (kind, bytes) {
            (Kind::Signed, _) => format!("CAST({} AS SIGNED)", number()),
            (Kind::Unsigned, _) => format!("CAST({} AS UNSIGNED)", number()),
            (Kind::Decimal, Some(digits)) if digits.contains(&b'.') => number(),
            (Kind::Decimal, _) => format!("CAST({} AS DECIMAL(65))", number()),
            (Kind::Double, Some(digits)) if digits.contains(&b'e') => number(),
            (Kind::Double, Some(_)) => number() + "e0",
            (Kind::Double, None) => "CAST(NULL AS DOUBLE)".into(),
            (Kind::Text, Some(bytes)) => {
                format!("{} COLLATE `{collation}`", string(charset, bytes))
            }
            (Kind::Text, None) if matches!(charset.as_str(), "" | "binary") => "NULL".into(),
            (Kind::Text, None) => format!("CONVERT(NULL USING {charset}) COLLATE `{collation}`"),
        };
        query([b"SET @", &raw_identifier(name)[..], b"=", literal.as_bytes()].concat())
    }
}

/// See the module.
#[derive(Clone, Default)]
pub(super) struct UserVariables {
    values: BTreeMap<Vec<u8>, Variable>,
    /// The server lists its variables.
    is_listed: bool,
    /// A stored routine has run, which may have set variables that the server does not list.
    has_called: bool,
    /// The session was migrated after that.
    may_be_incomplete: bool,
    /// Stored code has set variables that the server does not list.
    has_hidden: bool,
    /// Why the last read could not keep the values.
    excess: Option<&'static str>,
}

impl UserVariables {
    pub fn ran(&mut self, effects: &Effects, outcome: &Outcome) {
        if self.is_listed {
            return;
        }
        for (name, _) in effects.variables.iter().filter(|(_, is_assigned)| *is_assigned) {
            self.add(name);
        }
        let is_flagged =
            outcome.is_flagged && effects.runs_code && effects.counts == Counts::default();
        self.has_called |= effects.calls || is_flagged;
        self.has_hidden |= is_flagged && !effects.sets && !outcome.has_reports;
    }

    pub fn add(&mut self, name: &[u8]) {
        if self.values.len() <= VARIABLES_MAX {
            self.values.entry(name.to_vec()).or_insert(Variable::UNSET);
        }
    }

    pub fn get(&self, name: &[u8]) -> Option<&Variable> {
        self.values.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, v)| v)
    }

    /// The memory that the values use, bytes.
    pub fn size(&self) -> usize {
        let size =
            |value: &Variable| size_of::<Variable>() + value.bytes.as_ref().map_or(0, Vec::len);
        self.values.values().map(size).sum()
    }

    pub fn disconnected(&mut self) {
        self.may_be_incomplete |= self.has_called;
    }

    /// The variables that a statement reads and that a routine may have set before a migration.
    pub fn doubtful<'a>(&self, effects: &'a Effects) -> Vec<&'a [u8]> {
        let is_doubtful = |(name, is_assigned): &&(Vec<u8>, bool)| {
            self.may_be_incomplete && !is_assigned && !self.values.contains_key(name)
        };
        effects.variables.iter().filter(is_doubtful).map(|(name, _)| name.as_slice()).collect()
    }

    pub fn may_lack(&self, effects: &Effects) -> bool {
        self.may_be_incomplete && !self.doubtful(effects).is_empty()
    }

    pub fn migration_blocker(&self) -> Option<&'static str> {
        self.excess.or(self.has_hidden.then_some("user variables that stored code has set"))
    }

    /// Takes the server's list of names. None: the server has no list.
    pub fn list(&mut self, names: Option<impl Iterator<Item = Vec<u8>>>) {
        let Some(names) = names else { return };
        // The old values stay until the new ones have arrived.
        let mut old = std::mem::replace(self, Self { is_listed: true, ..Self::default() });
        self.excess = old.excess;
        for name in names.take(VARIABLES_MAX + 1) {
            let variable = old.values.remove(&name).unwrap_or(Variable::UNSET);
            self.values.insert(name, variable);
        }
    }

    /// Reads the values.
    pub async fn read(
        &mut self,
        server: &mut Server,
        settings: &Variables,
    ) -> Result<(), QueryError> {
        if self.values.len() > VARIABLES_MAX {
            self.excess = Some("too many user variables");
            return Ok(());
        }
        if !self.values.keys().all(|name| settings.can_name(name)) {
            self.excess = Some("user variables whose names are not in the client's character set");
            return Ok(());
        }
        if self.values.is_empty() {
            return Ok(());
        }
        let each = |pattern: &str| -> Vec<Vec<u8>> {
            let parts: Vec<_> = pattern.split('?').map(str::as_bytes).collect();
            self.values.keys().map(|name| parts.join(&raw_identifier(name)[..])).collect()
        };
        let columns = each("@?,CAST(@? AS BINARY),CHARSET(@?),COLLATION(@?)").join(&b',');
        // Parentheses keep the expression shallow enough for the server's stack.
        let sizes = each("IFNULL(OCTET_LENGTH(@?),0)");
        let sums: Vec<_> = sizes.chunks(32).map(|chunk| chunk.join(&b'+')).collect();
        let limit = format!(" FROM DUAL WHERE {VALUES_MAX}>=(");
        let select = [&columns[..], limit.as_bytes(), &sums.join(&b")+("[..]), b")"].concat();
        let mut reply = server.command(server.select(select)).await?;
        let Some(row) = reply.rows.pop() else {
            self.excess = Some("user variables that are too long");
            return Ok(());
        };
        self.excess = None;
        let read = row.as_chunks::<4>().0.iter().zip(reply.columns.as_chunks::<4>().0);
        for (variable, (columns, described)) in self.values.values_mut().zip(read) {
            let [charset, collation] =
                [2, 3].map(|at| ascii(columns[at].as_deref().unwrap_or(b"")));
            *variable =
                Variable { bytes: columns[1].clone(), kind: described[0].kind, charset, collation };
        }
        Ok(())
    }

    /// The commands that set all variables.
    pub fn assignments(&self) -> impl Iterator<Item = Vec<u8>> {
        self.values.iter().map(|(name, variable)| variable.assign(name))
    }
}
