//! Keeps the error code of a job's error.

use sempre_model::codes::{ActionError, Failure};

/// The text of an error with its causes, and the first code among them.
pub fn failure_of(error: &anyhow::Error) -> Failure {
    let code = error.chain().find_map(|cause| match cause.downcast_ref::<Failure>() {
        Some(failure) => failure.code,
        None => cause.downcast_ref::<ActionError>().map(|error| error.code),
    });
    Failure { code, text: format!("{error:#}") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use anyhow::anyhow;
    use sempre_model::codes::FOREIGN_DATA;

    #[test]
    fn code_comes_from_a_cause_and_never_from_the_text() {
        let failure = failure_of(&anyhow!(FOREIGN_DATA.failure("it is foreign")).context("start"));
        assert_eq!(failure.code, Some(FOREIGN_DATA));
        assert_eq!(failure.text, "start: it is foreign (SEMPRE-0051)");
        assert_eq!(failure_of(&anyhow!("cannot read /SEMPRE-0054")).code, None);
    }
}
