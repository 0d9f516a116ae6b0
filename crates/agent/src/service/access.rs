//! The requests of `sempre access`.

use super::Service;
use sempre_api::{
    ActionError, Details, Done,
    access::{AccessRequest, CLUSTER_TOKEN, hash},
    codes,
};
use sempre_member::clock;
use sempre_model::{access::AccessToken, command::Change};

/// The maximum length of a token's name.
const NAME_MAX: usize = 64;
/// The longest lifetime (10 years), ms.
const TTL_MAX_MS: u64 = 3_650 * 86_400_000;

impl Service {
    pub(super) async fn change_access(&self, request: AccessRequest) -> Result<Done, ActionError> {
        let invalid = |why: &str| codes::BAD_REQUEST.error("no token was changed", why);
        let (AccessRequest::Add { name, .. } | AccessRequest::Remove { name }) = request.clone();
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "_-.@".contains(c);
        if name.len() > NAME_MAX
            || !name.starts_with(char::is_alphanumeric)
            || !name.chars().all(is_allowed)
        {
            return Err(invalid(&format!(
                "a name has 1 to {NAME_MAX} ASCII letters, digits and `_-.@`, and begins with a letter or digit"
            )));
        }
        if name == CLUSTER_TOKEN {
            let error = invalid("that is the name of the cluster's own token");
            return Err(error.next("`sempre rotate token` replaces that token."));
        }
        let AccessRequest::Add { role, ttl_ms, .. } = request else {
            let message = format!("the token of {name} was revoked");
            return self.commit(Change::SetAccess { name, token: None }, message).await;
        };
        if ttl_ms.is_some_and(|ms| !(1_000..=TTL_MAX_MS).contains(&ms)) {
            return Err(invalid("the lifetime must be from 1 second to 3650 days"));
        }
        let secret =
            format!("sempre_{:032x}{:032x}", rand::random::<u128>(), rand::random::<u128>());
        let created_unix_ms = clock::now_unix_ms();
        let expires_unix_ms = ttl_ms.map(|ms| created_unix_ms + ms);
        let token =
            Some(AccessToken { role, hash: hash(&secret), created_unix_ms, expires_unix_ms });
        let data =
            Some(Details::AccessToken { name: name.clone(), role, token: secret, expires_unix_ms });
        let message = format!("{name} has the role {role}; the token cannot be shown again");
        Ok(Done { data, ..self.commit(Change::SetAccess { name, token }, message).await? })
    }
}
