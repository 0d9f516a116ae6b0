//! A fixed-size set of the tables, views and routines that statements name.

use super::{functions::is_harmless, token::Token};

/// The size in units of 64 bits. Each session has two filters.
const WORDS: usize = 16;

/// How a statement uses a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    /// In any way.
    Any,
    /// In a statement that may fire triggers.
    Write,
}

/// A Bloom filter: it may report a name that was not added, but misses none. Case and characters
/// outside ASCII are ignored, because they depend on the client's character set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NameFilter([u64; WORDS]);

impl NameFilter {
    /// The names of a statement whose text is not known.
    pub const ALL: Self = Self([u64::MAX; WORDS]);

    /// Adds a name.
    pub fn insert(&mut self, name: &[u8], access: Access) {
        for bit in bits(name, access) {
            self.0[bit / 64] |= 1 << (bit % 64);
        }
    }

    /// Adds the names of another filter.
    pub fn merge(&mut self, other: &Self) {
        for (own, more) in self.0.iter_mut().zip(other.0) {
            *own |= more;
        }
    }

    /// False if the name was certainly not added.
    pub fn may_contain(&self, name: &[u8], access: Access) -> bool {
        bits(name, access).into_iter().all(|bit| self.0[bit / 64] & (1 << (bit % 64)) != 0)
    }

    /// Whether no name was added.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// Two positions from the name's FNV-1a hash.
fn bits(name: &[u8], access: Access) -> [usize; 2] {
    let mut hash: u64 = 0xcbf2_9ce4_8422_2325;
    for byte in name.iter().copied().filter(u8::is_ascii).chain([access as u8]) {
        hash = (hash ^ u64::from(byte.to_ascii_lowercase())).wrapping_mul(0x0100_0000_01b3);
    }
    // The last bytes have little effect on the high bits without this step.
    hash = (hash ^ (hash >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    [(hash >> 32) as usize % (WORDS * 64), (hash >> 48) as usize % (WORDS * 64)]
}

/// Finds the tables, views and routines among the tokens of a statement, and some other names.
pub(super) struct NameScan<'a> {
    /// One bit for each open parenthesis: whether a list of tables is being read at that level.
    lists: u64,
    /// The next parenthesis holds the columns of an INSERT or the arguments of a CALL.
    awaits_values: bool,
    writes: bool,
    /// The three tokens before the current one, the latest first.
    before: [Token<'a>; 3],
}

impl<'a> NameScan<'a> {
    pub fn new(verb: Token<'a>) -> Self {
        let awaits_values = verb.is_any(&["insert", "replace", "call"]);
        Self {
            lists: u64::from(
                awaits_values || verb.is_any(&["update", "delete", "handler", "table"]),
            ),
            awaits_values,
            writes: !verb.is_any(&["select", "set", "do", "show"]),
            before: [verb, Token::Symbol(b';'), Token::Symbol(b';')],
        }
    }

    pub fn take(&mut self, token: Token<'a>, names: &mut NameFilter) {
        match token {
            Token::Symbol(b'(') => {
                self.call(names);
                let has_values = std::mem::take(&mut self.awaits_values) || self.before[0].is("in");
                self.lists = (self.lists << 1) | (self.lists & u64::from(!has_values));
            }
            Token::Symbol(b')') => self.lists >>= 1,
            _ if token.is_any(&["from", "join", "table", "into", "update", "call"]) => {
                self.lists |= 1
            }
            _ if token.is_any(&["where", "set", "values", "select", "order", "group", "limit"]) => {
                self.lists &= !1;
                self.awaits_values = false;
            }
            Token::Word(name) | Token::Name(name) | Token::Text(name)
                if self.may_be_table(name) =>
            {
                names.insert(name, Access::Any);
                if self.writes {
                    names.insert(name, Access::Write);
                }
            }
            _ => {}
        }
        self.before = [token, self.before[0], self.before[1]];
    }

    /// Constants are left out, because they would fill a session's filter.
    fn may_be_table(&self, name: &[u8]) -> bool {
        self.lists & 1 == 1
            && matches!(self.before[0], Token::Word(_) | Token::Symbol(b',' | b'(' | b'.'))
            && !self.before[0].is("like")
            && !name.iter().all(u8::is_ascii_digit)
    }

    /// Adds the function before a parenthesis, and its package.
    fn call(&self, names: &mut NameFilter) {
        let [function, dot, package] = self.before;
        let Some(name) = function.name() else { return };
        let package = package.name().filter(|_| dot == Token::Symbol(b'.'));
        if package.is_some() || !matches!(function, Token::Word(_)) || !is_harmless(name) {
            names.insert(name, Access::Any);
        }
        if let Some(package) = package {
            names.insert(package, Access::Any);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::my::Analysis;

    #[test]
    fn tables_and_routines_are_found_in_every_position() {
        let names = |text: &str| Analysis::of(text.as_bytes(), true).effects.names;
        for text in [
            "call d.`It`(1)",
            "call it",
            "select 1 from (select 1 from t where a) x, it",
            "select a from t where b in (select c from u join it on 1)",
            "update t set a = it(1)",
            "select it.f(1)",
            "insert into d.it (a) values (1)",
        ] {
            assert!(names(text).may_contain(b"it", Access::Any), "{text}");
        }
        assert!(names("delete from it").may_contain(b"it", Access::Write));
        assert!(!names("select * from it").may_contain(b"it", Access::Write));
        assert!(!names("insert into t (it) values ('it')").may_contain(b"it", Access::Any));
        assert!(names("select it, count(*)").is_empty() && names("savepoint it").is_empty());
        assert_eq!(names("call it(1, 'a')"), names("call it(2, 'b')"));
    }
}
