//! Finds what routines, triggers and views may do to a session, from their definitions.

use super::{
    names::{Access, NameFilter},
    token::{Token, Tokens},
};
use std::collections::{BTreeMap, BTreeSet};

const SETTINGS: &str = "session variables or a role";

/// Something that stored code may do to the session that runs it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Conduct {
    /// It calls `GET_LOCK`.
    Locks,
    /// It belongs to a package with variables.
    KeepsPackageVariables,
    /// It is a routine whose definition the account cannot see.
    Unknown,
    /// It assigns to this user variable.
    Assigns(Vec<u8>),
    /// It creates other state that a read finds, described for an error message.
    Creates(&'static str),
    /// It reads `LAST_INSERT_ID()` before it inserts.
    ReadsInsertId,
    /// It reads the last value of a sequence before it takes one.
    ReadsLastValue,
}

/// A routine, trigger or view.
#[derive(Debug)]
pub struct Definition {
    /// `ROUTINE_TYPE`, `TRIGGER` or `VIEW`.
    pub kind: Vec<u8>,
    /// For a trigger, the name of its table.
    pub name: Vec<u8>,
    /// None: the account cannot see it.
    pub body: Option<Vec<u8>>,
}

/// The conduct of the code behind each name, including that of the code that it uses. Names count
/// without their database.
#[derive(Debug, Default)]
pub struct StoredCode {
    conducts: BTreeMap<(Vec<u8>, Access), BTreeSet<Conduct>>,
    /// The entries that read a value of an earlier statement. They are searched for each statement.
    readers: Vec<(Vec<u8>, Access, Conduct)>,
}

impl StoredCode {
    /// `is_setting` tells whether a name in lower case is that of a session variable.
    pub fn of(definitions: &[Definition], is_setting: &dyn Fn(&str) -> bool) -> Self {
        let mut users: BTreeMap<Vec<u8>, Vec<&Definition>> = BTreeMap::new();
        let mut reached = Vec::new();
        for definition in definitions {
            for conduct in own_conduct(definition, is_setting) {
                reached.push((definition, Access::Any, conduct));
            }
            let body = definition.body.as_deref().unwrap_or_default();
            let used: BTreeSet<Vec<u8>> = words(body).map(<[u8]>::to_ascii_lowercase).collect();
            for word in used {
                users.entry(word).or_default().push(definition);
            }
        }
        let mut all = Self::default();
        while let Some((definition, used, conduct)) = reached.pop() {
            let access = match definition.kind.as_slice() {
                b"TRIGGER" => Access::Write,
                b"VIEW" => used,
                _ => Access::Any,
            };
            let name = definition.name.to_ascii_lowercase();
            let callers = words(&name).next().and_then(|word| users.get(word));
            if all.conducts.entry((name.clone(), access)).or_default().insert(conduct.clone()) {
                if matches!(conduct, Conduct::ReadsInsertId | Conduct::ReadsLastValue) {
                    all.readers.push((name, access, conduct.clone()));
                }
                reached.extend(
                    callers.into_iter().flatten().map(|user| (*user, access, conduct.clone())),
                );
            }
        }
        all
    }

    /// The conduct that statements with these names may cause, each with the name that leads to it.
    pub fn reached_by(&self, names: &NameFilter) -> Vec<(&Conduct, &[u8])> {
        let mut found = Vec::new();
        for ((name, access), conducts) in &self.conducts {
            if names.may_contain(name, *access) {
                found.extend(conducts.iter().map(|conduct| (conduct, name.as_slice())));
            }
        }
        found.sort();
        found
    }

    /// Whether any code reads a value that an earlier statement has left.
    pub fn reads_earlier_values(&self) -> bool {
        !self.readers.is_empty()
    }

    /// Whether a statement with these names may read such a value in this way.
    pub fn reads(&self, names: &NameFilter, how: &Conduct) -> bool {
        self.readers
            .iter()
            .any(|(name, access, conduct)| conduct == how && names.may_contain(name, *access))
    }
}

/// The words of a text, including those in strings, which dynamic SQL may run.
fn words(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    let separates =
        |byte: &u8| byte.is_ascii() && !byte.is_ascii_alphanumeric() && !b"_$".contains(byte);
    text.split(separates).filter(|word| !word.is_empty())
}

fn own_conduct(definition: &Definition, is_setting: &dyn Fn(&str) -> bool) -> BTreeSet<Conduct> {
    let (mut found, kind) = (BTreeSet::new(), definition.kind.as_slice());
    let Some(body) = definition.body.as_deref() else {
        match kind {
            b"TRIGGER" | b"VIEW" => {}
            b"PACKAGE BODY" => found.extend([Conduct::KeepsPackageVariables]),
            _ => found.extend([Conduct::Unknown]),
        }
        return found;
    };
    if words(body).any(|word| word.eq_ignore_ascii_case(b"get_lock")) {
        found.insert(Conduct::Locks);
    }
    let mut head =
        Tokens::new(body, true).take_while(|token| !token.is_any(&["function", "procedure"]));
    if kind == b"PACKAGE BODY" && head.any(|token| token == Token::Symbol(b';')) {
        found.insert(Conduct::KeepsPackageVariables);
    }
    scan(body, is_setting, &mut found);
    found
}

fn scan(body: &[u8], is_setting: &dyn Fn(&str) -> bool, found: &mut BTreeSet<Conduct>) {
    let (mut tokens, mut before) = (Tokens::new(body, true), Token::Symbol(b';'));
    // In the current statement: SET assigns to columns, SET assigns to variables, and every further
    // user variable may be assigned to.
    let (mut writes, mut sets, mut outputs) = (false, false, false);
    let (mut has_inserted, mut has_drawn) = (false, false);
    while let Some(token) = tokens.next() {
        let next = tokens.peek();
        let is_target = sets && (before.is("set") || before == Token::Symbol(b','));
        let is_assigned = is_target && matches!(next, Token::Symbol(b'=' | b':'));
        let mut conduct = None;
        match token {
            Token::Symbol(b';') => (writes, sets, outputs) = (false, false, false),
            Token::Variable(name) => {
                outputs |= before.is("into");
                if outputs || is_assigned || next == Token::Symbol(b':') {
                    conduct = Some(Conduct::Assigns(tokens.variable_name(name)));
                }
            }
            Token::Setting(_) if is_target => conduct = Some(Conduct::Creates(SETTINGS)),
            Token::Word(word) => {
                let word = String::from_utf8_lossy(word).to_ascii_lowercase();
                let is_call = next == Token::Symbol(b'(');
                match word.as_str() {
                    name if is_assigned && is_setting(name) => {
                        conduct = Some(Conduct::Creates(SETTINGS))
                    }
                    "session" | "local" | "names" | "transaction" | "role"
                        if is_target && !is_assigned =>
                    {
                        conduct = Some(Conduct::Creates(SETTINGS));
                    }
                    "set" => sets = !writes && !before.is("character"),
                    "insert" | "replace" if !is_call => (writes, has_inserted) = (true, true),
                    "update" => writes = true,
                    "call" | "diagnostics" => outputs = true,
                    "from" => outputs = false,
                    "temporary" if !before.is("drop") => {
                        conduct = Some(Conduct::Creates("temporary tables"))
                    }
                    "prepare" => conduct = Some(Conduct::Creates("prepared statements")),
                    "handler" if !before.is_any(&["continue", "exit", "undo"]) => {
                        conduct = Some(Conduct::Creates("an open HANDLER"));
                    }
                    "last_insert_id"
                        if !has_inserted && tokens.clone().nth(1) == Some(Token::Symbol(b')')) =>
                    {
                        conduct = Some(Conduct::ReadsInsertId);
                    }
                    "nextval" => has_drawn = true,
                    "value" if before.is("next") => has_drawn = true,
                    "value" if !has_drawn && before.is("previous") => {
                        conduct = Some(Conduct::ReadsLastValue)
                    }
                    "lastval" if !has_drawn && is_call => conduct = Some(Conduct::ReadsLastValue),
                    "currval" if !has_drawn && before == Token::Symbol(b'.') => {
                        conduct = Some(Conduct::ReadsLastValue);
                    }
                    _ => {}
                }
            }
            _ => {}
        }
        found.extend(conduct);
        before = token;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::my::Analysis;

    #[test]
    fn statement_reaches_the_conduct_of_the_code_behind_its_names() {
        let definitions = [
            ("FUNCTION", "takes", Some("return GET_LOCK('a', 0)")),
            ("VIEW", "shows", Some("select `d`.`takes`() AS `a`")),
            ("TRIGGER", "audited", Some("select new.a into @Last")),
            ("TRIGGER", "stamped", Some("set new.who = @user")),
            ("PROCEDURE", "zone", Some("begin set n = 1, time_zone = '+01:00'; end")),
            ("PROCEDURE", "plain", Some("begin update t set time_zone = 1; set n = @a; end")),
            ("PROCEDURE", "adds", Some("begin insert into t values (); do last_insert_id(); end")),
            ("FUNCTION", "newest", Some("return last_insert_id()")),
            ("PROCEDURE", "hidden", None),
            ("PACKAGE BODY", "counter", Some("as n int; function f return int as begin end; end")),
        ]
        .map(|(kind, name, body): (&str, &str, Option<&str>)| Definition {
            kind: kind.into(),
            name: name.into(),
            body: body.map(Into::into),
        });
        let code = StoredCode::of(&definitions, &|name: &str| name == "time_zone");
        for (text, expected) in [
            ("select * from shows", Some(Conduct::Locks)),
            ("insert into audited values (1)", Some(Conduct::Assigns(b"last".to_vec()))),
            ("select * from audited", None),
            ("delete from stamped", None),
            ("call zone()", Some(Conduct::Creates(SETTINGS))),
            ("call plain()", None),
            ("call adds()", None),
            ("select newest()", Some(Conduct::ReadsInsertId)),
            ("call hidden()", Some(Conduct::Unknown)),
            ("select counter.f()", Some(Conduct::KeepsPackageVariables)),
        ] {
            let found = code.reached_by(&Analysis::of(text.as_bytes(), true).effects.names);
            assert_eq!(found.first().map(|(conduct, _)| *conduct), expected.as_ref(), "{text}");
        }
    }
}
