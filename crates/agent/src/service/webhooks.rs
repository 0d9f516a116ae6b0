//! The requests of `sempre webhook`.

use super::Service;
use crate::webhooks::http;
use sempre_api::{
    ActionError, Backend, Details, Done, action::ListedWebhook, codes, webhook::WebhookRequest,
};
use sempre_model::{
    command::Change,
    webhook::{Subject, Url, Webhook, WebhookChange, Webhooks},
};

/// The maximum length of a webhook's name.
const NAME_MAX: usize = 40;

impl Service {
    pub(super) async fn webhook(&self, request: WebhookRequest) -> Result<Done, ActionError> {
        let snapshot = Backend::snapshot(self);
        let webhooks = &snapshot.record.webhooks;
        match request {
            WebhookRequest::Add { name, url } => {
                let site = checked_site(&name, &url).await?;
                let message = format!(
                    "webhook {name} posts to {site}; `sempre webhook test {name}` sends a test"
                );
                self.commit(Change::Webhook(WebhookChange::Put { name, url }), message).await
            }
            WebhookRequest::Check { name, url } => {
                let is_current = webhooks.receivers.get(&name).is_some_and(|it| it.url == url);
                let site = match is_current {
                    true => http::site(&url).unwrap_or_default(),
                    false => checked_site(&name, &url).await?,
                };
                let data = Some(Details::WebhookCheck { is_current, site });
                Ok(Done { data, ..Done::said("the URL can be used") })
            }
            WebhookRequest::Remove { name } => {
                known(webhooks, &name, "no webhook was removed")?;
                let message = format!("webhook {name} removed");
                self.commit(Change::Webhook(WebhookChange::Remove(name)), message).await
            }
            WebhookRequest::Test { name } => {
                let what = "the test notification was not delivered";
                let (webhook, now) = (known(webhooks, &name, what)?, snapshot.now_unix_ms);
                let id = format!("test-{now}");
                http::post(&webhook.url, &snapshot, (&id, now), &Subject::Test, None).await.map_err(|failure| {
                    let next = format!("Check the receiver, or correct the URL with `sempre webhook add {name} URL`.");
                    codes::REFUSED.error(what, failure.why).next(next)
                })?;
                Ok(Done::said(format!("webhook {name} accepted a test from {}", snapshot.me)))
            }
            WebhookRequest::List => Ok(list(webhooks)),
        }
    }
}

/// The part of a valid webhook's URL that is no secret.
async fn checked_site(name: &str, url: &Url) -> Result<String, ActionError> {
    let refused = |why: String| codes::BAD_REQUEST.error("no webhook was added", why);
    check_name(name).map_err(refused)?;
    http::checked_site(url).await.map_err(refused)
}

fn check_name(name: &str) -> Result<(), String> {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "_-".contains(c);
    match (1..=NAME_MAX).contains(&name.len()) && name.chars().all(is_allowed) {
        true => Ok(()),
        // The name is not repeated, because it may be a URL in the wrong position.
        false => Err(format!(
            "the name must consist of 1 to {NAME_MAX} lower-case letters, digits, `_` and `-`"
        )),
    }
}

fn known<'a>(webhooks: &'a Webhooks, name: &str, what: &str) -> Result<&'a Webhook, ActionError> {
    webhooks.receivers.get(name).ok_or_else(|| {
        codes::BAD_REQUEST
            .error(what, "there is no webhook of that name")
            .next("`sempre webhook list` shows the names.")
    })
}

fn list(webhooks: &Webhooks) -> Done {
    let (mut lines, mut data) = (Vec::new(), Vec::new());
    for (name, webhook) in &webhooks.receivers {
        let site = http::site(&webhook.url).unwrap_or_default();
        let pending = webhooks.pending(webhook).len();
        let error = webhook.error.as_ref().map(|why| format!("; {why}")).unwrap_or_default();
        lines.push(format!("{name}: {site}, {pending} pending{error}"));
        data.push(ListedWebhook {
            name: name.clone(),
            site,
            pending,
            error: webhook.error.clone(),
        });
    }
    let message = match lines.is_empty() {
        true => "the cluster has no webhooks".to_owned(),
        false => lines.join("\n"),
    };
    Done { data: Some(Details::Webhooks(data)), ..Done::said(message) }
}
