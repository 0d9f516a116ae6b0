//! The audit log: changes, reads of secrets, and refused requests.

use sempre_model::{MemberId, access::Role};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use utoipa::ToSchema;

/// The number of entries that are kept of admins' requests, and also of operators'.
pub const ACCEPTED_MAX: usize = 2_000;
/// The number of refusals that are kept of known tokens, and also of all other callers.
pub const REFUSED_MAX: usize = 250;
/// The request of an admin who reads the configuration. Monitoring may repeat it, so these entries
/// are a class of their own.
pub(crate) const CONFIGURATION_READ: &str = "config show, with secrets";
const CONFIGURATION_READS_MAX: usize = 250;
/// The maximum length of a text in an entry, in bytes.
const TEXT_MAX: usize = 800;
const PARTS_MAX: usize = 20;

/// How a request ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum AuditResult {
    /// The request was carried out, or began a long operation.
    Ok,
    /// The request was permitted, and returned an error.
    Failed,
    /// The token was missing or invalid, or lacked the role.
    Refused,
    /// The request timed out, or its caller disconnected.
    Unknown,
}

/// One request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct AuditEntry {
    /// The time of its arrival.
    pub at_unix_ms: u64,
    /// The member that received it.
    pub member: MemberId,
    /// A counter of that member's agent, which orders the entries of one millisecond.
    pub seq: u64,
    /// The name of its token. Null if the token was missing or unknown.
    pub name: Option<String>,
    /// The role of that token.
    pub role: Option<Role>,
    /// The caller's IP address.
    #[schema(value_type = String)]
    pub address: IpAddr,
    /// The request, without secrets.
    pub request: String,
    /// How it ended.
    pub result: AuditResult,
    /// The cause of a failure or a refusal.
    pub why: Option<String>,
}

impl AuditEntry {
    /// The result with its cause.
    pub fn result_text(&self) -> String {
        let result = format!("{:?}", self.result).to_lowercase();
        self.why.iter().fold(result, |result, why| format!("{result}: {why}"))
    }
}

/// Makes a caller's text one line of limited length.
pub(crate) fn shortened(text: &str) -> String {
    let line = text.replace(char::is_control, " ");
    match line.len() > TEXT_MAX {
        true => format!("{}…", &line[..line.floor_char_boundary(TEXT_MAX)]),
        false => line,
    }
}

/// Splits a long request into the texts of up to [`PARTS_MAX`] entries.
pub(crate) fn parts(mut text: &str) -> Vec<String> {
    let mut all = Vec::new();
    while !text.is_empty() && all.len() < PARTS_MAX {
        all.push(shortened(text));
        text = &text[text.floor_char_boundary(TEXT_MAX)..];
    }
    all
}

/// The audit log of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AuditLog {
    /// The entries, oldest first.
    pub entries: Vec<AuditEntry>,
}

impl AuditLog {
    /// Adds entries, and returns those that were new. An entry displaces only older ones of its own
    /// class, so neither refusals nor operators can remove the requests of admins.
    pub fn merge(&mut self, mut new: Vec<AuditEntry>) -> Vec<AuditEntry> {
        new.retain(|entry| self.entries.binary_search(entry).is_err());
        self.entries.extend(new.iter().cloned());
        self.entries.sort_by(|a, b| b.cmp(a));
        self.entries.dedup();
        let mut room =
            [ACCEPTED_MAX, ACCEPTED_MAX, REFUSED_MAX, REFUSED_MAX, CONFIGURATION_READS_MAX];
        self.entries.retain(|entry| {
            let class = match entry.result {
                AuditResult::Refused => 2 + usize::from(entry.name.is_some()),
                _ if entry.request == CONFIGURATION_READ => 4,
                _ => usize::from(entry.role == Some(Role::Admin)),
            };
            room[class].checked_sub(1).map(|left| room[class] = left).is_some()
        });
        self.entries.reverse();
        new.retain(|entry| self.entries.binary_search(entry).is_ok());
        new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_displaces_only_its_own_class() {
        let entry = |at_unix_ms, role: Option<Role>, result| AuditEntry {
            at_unix_ms,
            member: MemberId::new("a").unwrap(),
            seq: 0,
            name: role.map(|role| role.to_string()),
            role,
            address: [127, 0, 0, 1].into(),
            request: "pause".into(),
            result,
            why: None,
        };
        let first = vec![
            entry(0, Some(Role::Admin), AuditResult::Ok),
            entry(1, Some(Role::Viewer), AuditResult::Refused),
        ];
        let mut log = AuditLog::default();
        assert_eq!(log.merge(first.clone()), first);
        log.merge((2..3_000).map(|at| entry(at, None, AuditResult::Refused)).collect());
        log.merge((2..3_000).map(|at| entry(at, Some(Role::Operator), AuditResult::Ok)).collect());
        assert_eq!(log.entries[..2], first);
        assert_eq!(log.entries.len(), 2 + ACCEPTED_MAX + REFUSED_MAX);
        assert_eq!(log.merge(first), []);
    }
}
