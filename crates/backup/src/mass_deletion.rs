//! The mass-deletion guard: detects that many backups are about to expire or have disappeared. The
//! module is pure.
//!
//! A mistyped retention rule, a clock jump, a pause of weeks and an attacker all remove most
//! backups in one step. In normal operation, retention removes about as many backups as are taken.

/// The guard does not apply to fewer backups than this.
const FEW: usize = 4;

/// Whether losing `lost` out of `of` backups is a mass deletion.
fn is_mass_deletion(lost: usize, of: usize) -> bool {
    of >= FEW && lost * 2 > of
}

/// The reason for refusing, if retention would expire too many backups.
pub fn mass_expiry_refusal(lost: usize, of: usize) -> Option<String> {
    is_mass_deletion(lost, of).then(|| {
        format!(
            "retention would forget {lost} of {of} backups in one run, so it kept all of them; `sempre backup prune --dry-run` lists them"
        )
    })
}

/// The reason for refusing, if too many backups would lose the log that follows them.
pub fn mass_trim_refusal(lost: usize, of: usize) -> Option<String> {
    is_mass_deletion(lost, of).then(|| {
        format!(
            "retention would take {lost} of {of} backups out of the recovery window in one run, so \
             it kept their log; `sempre backup prune --dry-run` lists them"
        )
    })
}

/// An alarm if too many backups have disappeared. `were` is the last count that retention or an
/// operator confirmed, and `are` is the current count.
pub fn mass_deletion_alarm(were: usize, are: usize) -> Option<String> {
    let lost = were.saturating_sub(are);
    is_mass_deletion(lost, were).then(|| {
        format!("{lost} of {were} backups are gone, but retention did not remove them; check who forgot or deleted them")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn losing_more_than_half_of_at_least_four_is_a_mass_deletion() {
        for (lost, of, many) in [
            (0, 0, false),
            (3, 3, false),
            (2, 4, false),
            (3, 4, true),
            (4, 4, true),
            (6, 12, false),
            (7, 12, true),
        ] {
            assert_eq!(mass_expiry_refusal(lost, of).is_some(), many, "{lost} of {of}");
            assert_eq!(mass_deletion_alarm(of, of - lost).is_some(), many, "{lost} of {of}");
        }
        assert_eq!(mass_deletion_alarm(4, 9), None, "more than there were");
    }
}
