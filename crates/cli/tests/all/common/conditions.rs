//! Waits for the warnings of a cluster's status.

use super::cluster::Cluster;
use sempre_model::Condition;
use serde_json::Value;

/// The warning about a condition that has these words in its JSON.
pub fn warning<'a>(status: &'a Value, condition: Condition, words: &str) -> Option<&'a Value> {
    let mut warnings = status["oddities"].as_array()?.iter();
    warnings.find(|it| it["id"] == condition.id() && it.to_string().contains(words))
}

impl Cluster {
    /// Waits for a warning about this condition that has these words. Returns the status.
    pub fn until_condition(&self, condition: Condition, words: &str) -> Value {
        let what = format!("{} is shown with `{words}`", condition.id());
        self.until_status(&what, |status| warning(status, condition, words).is_some())
    }

    /// Waits until no warning reports this condition.
    pub fn until_condition_ends(&self, condition: Condition) {
        let what = format!("{} has ended", condition.id());
        self.until_status(&what, |status| warning(status, condition, "").is_none());
    }

    /// Waits until the status reports that this member sends no heartbeats.
    pub fn until_silent(&self, member: &str) -> Value {
        self.until_condition(Condition::MemberSilent, &format!(r#""subject":"{member}""#))
    }

    /// Waits for these words in any warning, for a cause that several conditions can quote.
    pub fn until_warning(&self, words: &str) -> Value {
        let what = format!("a warning says `{words}`");
        self.until_status(&what, |status| status["oddities"].to_string().contains(words))
    }
}
