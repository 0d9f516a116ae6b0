//! The chat services that need a body of their own, and the delays that receivers ask for.

use serde_json::{Value, json};

/// Discord refuses a message of more than 2,000 characters.
const DISCORD_TEXT_MAX: usize = 2_000;
/// The longest delay that a receiver can ask for, ms.
const RETRY_AFTER_MAX_MS: u64 = 3_600_000;

/// The kind of receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    /// Slack, compatible services, and programs.
    General,
    /// A Discord channel.
    Discord,
    /// A Microsoft Teams workflow.
    Teams,
    /// A Google Chat space.
    GoogleChat,
}

impl Service {
    /// The service to which a URL with this host and path belongs.
    pub fn of(host: &str, path: &str) -> Self {
        let is_in = |domain: &str| {
            host.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
        };
        let is_for_slack = path.trim_end_matches('/').ends_with("/slack");
        if (is_in("discord.com") || is_in("discordapp.com")) && !is_for_slack {
            Self::Discord
        } else if is_in("api.powerplatform.com") {
            Self::Teams
        } else if host == "chat.googleapis.com" {
            Self::GoogleChat
        } else {
            Self::General
        }
    }

    /// The service that a URL's fragment names, for a receiver with another host.
    pub fn named(fragment: &str) -> Option<Self> {
        match fragment {
            "discord" => Some(Self::Discord),
            "teams" => Some(Self::Teams),
            "google-chat" => Some(Self::GoogleChat),
            _ => None,
        }
    }

    /// The service's own body, in which `text` mentions no user and has no markup for links.
    pub(super) fn message(self, text: &str) -> Option<Value> {
        Some(match self {
            Self::General => return None,
            Self::Discord => {
                json!({"content": discord_text(text), "allowed_mentions": {"parse": []}})
            }
            Self::Teams => {
                // Unlike a text block, a text run is not Markdown.
                let line = |line: &str| json!({"type": "RichTextBlock", "inlines": [{"type": "TextRun", "text": line}]});
                let lines: Vec<_> = text.lines().filter(|l| !l.is_empty()).map(line).collect();
                let card = json!({
                    "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
                    "type": "AdaptiveCard",
                    "version": "1.4",
                    "body": lines,
                });
                let kind = "application/vnd.microsoft.card.adaptive";
                json!({"type": "message", "attachments": [{"contentType": kind, "content": card}]})
            }
            // It refuses unknown keys. `<` begins a mention or a link, and has no escape.
            Self::GoogleChat => json!({"text": text.replace('<', "\u{ff1c}")}),
        })
    }
}

/// Escapes Markdown, and shortens the result to Discord's limit.
fn discord_text(text: &str) -> String {
    let (mut escaped, mut length) = (String::new(), 0);
    for c in text.chars() {
        let is_markup = r"\*_~|`[]<>#".contains(c);
        length += c.len_utf16() + usize::from(is_markup);
        if length > DISCORD_TEXT_MAX {
            break;
        }
        escaped.extend(is_markup.then_some('\\'));
        escaped.push(c);
    }
    escaped
}

/// The delay that a `Retry-After` header asks for, in seconds or as a date.
pub fn retry_after_ms(header: &str, now_unix_ms: u64) -> Option<u64> {
    let ms = match header.trim().parse::<f64>() {
        Ok(seconds) => (seconds * 1_000.0).ceil() as u64,
        Err(_) => {
            let at = jiff::fmt::rfc2822::parse(header).ok()?.timestamp().as_millisecond();
            u64::try_from(at).ok()?.saturating_sub(now_unix_ms)
        }
    };
    Some(ms.min(RETRY_AFTER_MAX_MS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_is_recognized_by_its_url() {
        for (host, path, service) in [
            ("discord.com", "/api/webhooks/1/x", Service::Discord),
            ("ptb.discordapp.com", "/api/webhooks/1/x", Service::Discord),
            ("discord.com", "/api/webhooks/1/x/slack", Service::General),
            ("notdiscord.com", "/api/webhooks/1/x", Service::General),
            ("a.b.environment.api.powerplatform.com", "/powerautomate/x", Service::Teams),
            ("chat.googleapis.com", "/v1/spaces/x/messages", Service::GoogleChat),
            ("hooks.slack.com", "/services/x", Service::General),
        ] {
            assert_eq!(Service::of(host, path), service, "{host}{path}");
        }
    }

    #[test]
    fn text_stays_text_and_fits_the_service() {
        let message = |service: Service, text: &str| service.message(text).unwrap();
        let discord = message(Service::Discord, "@everyone [a](b)");
        assert_eq!(
            discord,
            json!({"content": r"@everyone \[a\](b)", "allowed_mentions": {"parse": []}})
        );
        let long = message(Service::Discord, &"_".repeat(3_000));
        assert_eq!(long["content"], r"\_".repeat(1_000));
        let teams = message(Service::Teams, "one\n[a](b)");
        let run = &teams["attachments"][0]["content"]["body"][1]["inlines"][0];
        assert_eq!(*run, json!({"type": "TextRun", "text": "[a](b)"}));
        assert_eq!(
            message(Service::GoogleChat, "<users/all>"),
            json!({"text": "\u{ff1c}users/all>"})
        );
    }

    #[test]
    fn retry_after_is_read_as_seconds_or_a_date_and_is_limited() {
        let now_unix_ms = 1_445_412_470_000;
        for (header, ms) in [
            ("2", Some(2_000)),
            ("0.5", Some(500)),
            ("Wed, 21 Oct 2015 07:28:00 GMT", Some(10_000)),
            ("99999999999999999999999", Some(RETRY_AFTER_MAX_MS)),
            ("-1", Some(0)),
            ("soon", None),
        ] {
            assert_eq!(retry_after_ms(header, now_unix_ms), ms, "{header}");
        }
    }
}
