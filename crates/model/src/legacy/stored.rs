//! Classifies texts in stored formats that have no field for the fact.
//!
//! Most are part of the cluster state. An older member would drop a further field when it applies a
//! command, and its copy of the state would then differ. The writers use the phrases from here.

use crate::{codes, operation::BY_OPERATOR};

/// The end of the error of a drill whose backup and log do not reproduce the data.
pub const NEW_BACKUP: &str = "A new base backup will be taken";
/// The start of the evidence of a promotion that has not waited for the old lease.
pub const FAST_PROMOTION: &str = "fast_promotion";
/// A part of the evidence of a promotion after an in-place restore.
pub const RESTORED: &str = "was restored in place";
/// A part of the evidence of a promotion that may lose commits.
pub const LOSS_ACCEPTED: &str = "data loss accepted";
/// The start of a manifest's alarm or note about durable tables without their rows.
pub const ONLY_INNODB: &str = "MySQL backs up only the rows of InnoDB tables";
/// The start of the marked fault of data that a server has used without an agent.
pub const RAN_OUTSIDE: &str = "its server ran outside sempre";

/// What the evidence of a failover or a promotion records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Evidence {
    /// The data of the old primary went backwards.
    pub went_back: bool,
    /// The promotion has not waited for the old lease.
    pub is_fast: bool,
    /// The new primary was restored in place.
    pub is_restored: bool,
    /// An operator has accepted a loss of commits.
    pub accepts_loss: bool,
}

impl Evidence {
    /// Classifies the evidence of a phase.
    pub fn of(texts: &[String]) -> Self {
        let has = |phrase: &str| texts.iter().any(|text| text.contains(phrase));
        Self {
            went_back: has(&codes::DATA_WENT_BACK.to_string()),
            is_fast: has(FAST_PROMOTION),
            is_restored: has(RESTORED),
            accepts_loss: has(LOSS_ACCEPTED),
        }
    }
}

/// Whether the error of a drill calls for a new base backup.
pub fn drill_needs_backup(error: &str) -> bool {
    error.ends_with(NEW_BACKUP)
}

/// Whether the error of a backup says that an operator has cancelled it.
pub fn is_cancellation(error: &str) -> bool {
    error == BY_OPERATOR
}

/// Whether an alarm or a note of a backup says that it lacks the rows of durable tables.
pub fn lacks_durable_rows(text: &str) -> bool {
    text.starts_with(ONLY_INNODB)
}

/// Whether the marked fault of a data directory says that a server has used it without an agent.
pub fn ran_outside(fault: &str) -> bool {
    fault.starts_with(RAN_OUTSIDE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_of_release_0_3_0_are_classified() {
        let of = |text: &str| Evidence::of(&[text.to_owned()]);
        assert!(of("the data went backwards: it ends at 0/1 (SEMPRE-0115)").went_back);
        assert!(of("fast_promotion: the old primary can no longer commit").is_fast);
        assert!(of("b was restored in place at 0/1").is_restored);
        assert!(of("b was chosen manually, data loss accepted").accepts_loss);
        assert_eq!(of("b is within max_lag_bytes"), Evidence::default());
        assert!(drill_needs_backup("the replay failed. A new base backup will be taken"));
        assert!(is_cancellation("an operator cancelled it"));
        assert!(lacks_durable_rows("MySQL backs up only the rows of InnoDB tables, so it lacks"));
        assert!(ran_outside("its server ran outside sempre; what it wrote is saved in x"));
    }
}
