//! Hints: the possible effects of a statement, inferred from its text.

use std::fmt;
use std::ops::{BitOr, BitOrAssign};

/// A set of possible effects. In case of doubt, a hint is set.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Hints(u32);

impl Hints {
    /// Nothing.
    pub const NONE: Self = Self(0);
    /// Settings of the session may change (SET, RESET, `set_config`, DISCARD).
    pub const SETTINGS: Self = Self(1);
    /// The listened channels may change (LISTEN, UNLISTEN, DISCARD).
    pub const LISTENING: Self = Self(1 << 1);
    /// The statements prepared by SQL may change (PREPARE, DEALLOCATE, DISCARD).
    pub const PREPARED: Self = Self(1 << 2);
    /// A temporary object is named.
    pub const TEMPORARY: Self = Self(1 << 3);
    /// A cursor may outlive its transaction (WITH HOLD).
    pub const HELD: Self = Self(1 << 4);
    /// Advisory locks of the session.
    pub const ADVISORY: Self = Self(1 << 5);
    /// Any effect is possible (DO, CALL, LOAD, or a text that was not understood).
    pub const ANYTHING: Self = Self(1 << 6);
    /// A transaction block begins (BEGIN, START TRANSACTION).
    pub const BEGINS: Self = Self(1 << 7);
    /// The transaction is read-only.
    pub const READ_ONLY: Self = Self(1 << 8);
    /// A transaction block is committed (COMMIT, END).
    pub const COMMITS: Self = Self(1 << 9);
    /// A transaction block is rolled back as a whole (ROLLBACK, ABORT).
    pub const ROLLS_BACK: Self = Self(1 << 10);
    /// The next transaction begins immediately (AND CHAIN).
    pub const CHAINS: Self = Self(1 << 11);
    /// Two-phase commit: PREPARE TRANSACTION, COMMIT PREPARED, ROLLBACK PREPARED.
    pub const TWO_PHASE: Self = Self(1 << 12);
    /// Outside a transaction block, the statement may commit before it completes.
    pub const SELF_COMMITS: Self = Self(1 << 13);
    /// The statement reads data from the client (COPY FROM STDIN).
    pub const COPIES_IN: Self = Self(1 << 14);
    /// It takes a value from a sequence, or asks for the last one that the session took.
    pub const SEQUENCES: Self = Self(1 << 15);
    /// The statement calls a function that is not known to be harmless, so the text does not show
    /// its effects. Most functions have none, so this hint is not part of [`Hints::STATE`].
    pub const CALLS: Self = Self(1 << 16);
    /// It reads `pg_prepared_statements`.
    pub const LISTS_PREPARED: Self = Self(1 << 17);
    /// An advisory lock that ends with its transaction.
    pub const TRANSACTION_LOCK: Self = Self(1 << 18);

    /// The hints after which the session state is no longer known.
    pub const STATE: Self = Self(0b111_1111);

    /// Like `|`, which is not const.
    pub(super) const fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Whether any hint of `other` is set.
    pub fn any(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }

    /// Whether no hint is set.
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }
}

impl BitOr for Hints {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl BitOrAssign for Hints {
    fn bitor_assign(&mut self, other: Self) {
        self.0 |= other.0;
    }
}

impl fmt::Debug for Hints {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const NAMES: [&str; 19] = [
            "settings",
            "listening",
            "prepared",
            "temporary",
            "held",
            "advisory",
            "anything",
            "begins",
            "read-only",
            "commits",
            "rolls back",
            "chains",
            "two-phase",
            "self-commits",
            "copies in",
            "sequences",
            "calls",
            "lists prepared",
            "transaction lock",
        ];
        let set = NAMES.iter().enumerate().filter(|(bit, _)| self.0 & 1 << bit != 0);
        f.debug_set().entries(set.map(|(_, name)| name)).finish()
    }
}
