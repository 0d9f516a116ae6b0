//! The machine-readable part of an action's result.

#![expect(missing_docs, reason = "the description of each variant covers its fields")]

use sempre_model::access::Role;
use serde::{Deserialize, Serialize};

/// What an action returns besides its message.
///
/// The JSON form has no tag. A client reads it as the first variant whose required keys it has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Details {
    /// A new named token.
    AccessToken { expires_unix_ms: Option<u64>, name: String, role: Role, token: String },
    /// A new join token.
    JoinToken { expires_unix_ms: u64, token: String },
    /// Whether an application's account was created. If not, it already existed.
    Account { created: bool },
    /// The rotation in progress, and whether a removed member may know its secrets.
    Rotation { began_unix_ms: Option<u64>, exposed: bool },
    /// Whether a webhook already has the checked URL, and the part of it that may be shown.
    WebhookCheck { is_current: bool, site: String },
    /// All webhooks.
    Webhooks(Vec<ListedWebhook>),
    /// The operation of a rolling restart.
    RollingRestart { id: Option<u64> },
}

/// A webhook, with its last error and the number of its undelivered notifications.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedWebhook {
    pub error: Option<String>,
    pub name: String,
    pub pending: usize,
    pub site: String,
}

#[test]
fn details_of_each_action_are_read_as_their_own_variant_and_written_unchanged() {
    for (variant, text) in [
        ("AccessToken", r#"{"expires_unix_ms":null,"name":"ci","role":"admin","token":"t"}"#),
        ("JoinToken", r#"{"expires_unix_ms":7,"token":"t"}"#),
        ("Account", r#"{"created":false}"#),
        ("Rotation", r#"{"began_unix_ms":null,"exposed":false}"#),
        ("WebhookCheck", r#"{"is_current":true,"site":"https://example.com"}"#),
        ("Webhooks", r#"[{"error":null,"name":"chat","pending":0,"site":"https://example.com"}]"#),
        ("Webhooks", "[]"),
        ("RollingRestart", r#"{"id":7}"#),
    ] {
        let details: Details = serde_json::from_str(text).unwrap();
        assert!(format!("{details:?}").starts_with(variant), "{details:?}");
        assert_eq!(serde_json::to_string(&details).unwrap(), text);
    }
}
