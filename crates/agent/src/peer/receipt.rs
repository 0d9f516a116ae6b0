//! Receipts of joins, with which a machine can repeat a request whose answer was lost.
//!
//! A receipt is a hash of the request, stored as a used join token, which every release can read.
//! The request contains the machine's public key. Another machine has another key, and a certificate
//! for a copied request is useless to it.

use super::JoinRequest;
use sempre_model::{
    ClusterState, Member, NodeId,
    cluster_state::{JoinToken, TOKENS_MAX},
    command::Change,
};

impl JoinRequest {
    /// The change that stores the receipt, which expires with the token. A full list of tokens must
    /// not prevent the join, which then has no receipt.
    pub(crate) fn receipt(
        &self,
        state: &ClusterState,
        node: NodeId,
        now_unix_ms: u64,
    ) -> Option<Change> {
        let token = state.tokens.iter().find(|it| it.hash == self.secret_hash)?;
        let unexpired = state.tokens.iter().filter(|it| it.expires_unix_ms > now_unix_ms);
        let receipt = JoinToken {
            hash: self.receipt_hash(node),
            expires_unix_ms: token.expires_unix_ms,
            used_by: Some(self.member.name.clone()),
        };
        (unexpired.count() < TOKENS_MAX).then_some(Change::IssueToken(receipt))
    }

    /// The member that this same request has added, unless it was changed or replaced since. An
    /// expired receipt stays in the state until the next token is issued, and does not count.
    pub(crate) fn added_member<'a>(
        &self,
        state: &'a ClusterState,
        now_unix_ms: u64,
    ) -> Option<&'a Member> {
        let known = state.member(&self.member.name)?;
        let hash = self.receipt_hash(known.node);
        let is_same = *known == Member { node: known.node, ..self.member.clone() };
        let is_receipt = |it: &JoinToken| it.hash == hash && it.expires_unix_ms > now_unix_ms;
        (is_same && state.tokens.iter().any(is_receipt)).then_some(known)
    }

    fn receipt_hash(&self, node: NodeId) -> String {
        let parts = serde_json::json!([self.secret_hash, self.request, self.from_backup, node]);
        sempre_net::hash_secret(&parts.to_string())
    }
}
