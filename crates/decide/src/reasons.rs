//! The reasons why rules of the Raft leader did not fire.

use sempre_model::operation::Kind;
use std::ops::{Deref, DerefMut};

/// The reasons why rules did not fire. It dereferences to their texts, for `sempre status`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reasons {
    texts: Vec<String>,
    /// What a switchover of any kind waits for.
    pub switchover: Option<String>,
    /// What an in-place restore waits for.
    pub restore: Option<String>,
}

impl Reasons {
    /// Adds what a switchover or an in-place restore waits for.
    pub(crate) fn delays(&mut self, kind: Kind, why: String) {
        self.texts.push(format!("{}: {why}", kind.name()));
        let first = if kind == Kind::Restore { &mut self.restore } else { &mut self.switchover };
        first.get_or_insert(why);
    }

    /// Adds the reasons of later rules.
    pub(crate) fn merge(&mut self, later: Self) {
        self.texts.extend(later.texts);
        self.switchover = self.switchover.take().or(later.switchover);
        self.restore = self.restore.take().or(later.restore);
    }
}

impl From<String> for Reasons {
    fn from(why: String) -> Self {
        Self { texts: vec![why], ..Self::default() }
    }
}

impl Deref for Reasons {
    type Target = Vec<String>;

    fn deref(&self) -> &Self::Target {
        &self.texts
    }
}

impl DerefMut for Reasons {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.texts
    }
}
