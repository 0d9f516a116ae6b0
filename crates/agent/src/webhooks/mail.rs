//! Sends a notification by e-mail. No message contains more of a URL than its host.

use super::http::{Failure, TIMEOUT};
use lettre::{
    Message, SmtpTransport, Transport,
    address::Envelope,
    message::{MessageBuilder, header::ContentType},
};
use reqwest::Url;

/// The number of characters in a subject.
const SUBJECT_MAX: usize = 150;
const FORM: &str = "smtp://USER:PASSWORD@HOST:PORT?from=ADDRESS&to=ADDRESS";

/// A mail server, a sender and the recipients.
pub struct Mail {
    /// The URL in the form that `lettre` reads.
    server: Url,
    message: MessageBuilder,
}

impl Mail {
    /// `smtp` requires STARTTLS, unless the server is on this machine or the URL has `tls=off`.
    pub fn parse(url: &str) -> Result<Self, String> {
        let mut server = Url::parse(url).map_err(|why| format!("the URL is not {FORM}: {why}"))?;
        let host = server.host_str().ok_or("the URL has no host")?.trim_matches(['[', ']']);
        let is_local =
            host == "localhost" || host.parse().is_ok_and(|it: std::net::IpAddr| it.is_loopback());
        let (mut message, mut encrypts) =
            (Message::builder().header(ContentType::TEXT_PLAIN), !is_local);
        // In an address, a plus sign is not a space.
        server.set_query(server.query().map(|query| query.replace('+', "%2B")).as_deref());
        for (key, value) in server.query_pairs() {
            let invalid = |_| format!("`{key}` is not an e-mail address");
            match (&*key, &*value) {
                ("from", from) => message = message.from(from.parse().map_err(invalid)?),
                ("to", all) => {
                    for to in all.split(',') {
                        message = message.to(to.parse().map_err(invalid)?);
                    }
                }
                ("tls", "off" | "required") => encrypts = value == "required",
                _ => {
                    return Err(
                        "the options are `from`, `to`, and `tls=off` or `tls=required`".into()
                    );
                }
            }
        }
        message.clone().body(String::new()).map_err(|why| format!("{why}; write {FORM}"))?;
        let starts_in_clear = server.scheme() == "smtp";
        if starts_in_clear && !encrypts && !is_local && server.password().is_some() {
            return Err("with `tls=off`, the password would cross the network unencrypted".into());
        }
        server.set_query((starts_in_clear && encrypts).then_some("tls=required"));
        Ok(Self { server, message })
    }

    /// The scheme, the host and the port.
    pub fn site(&self) -> String {
        let port = self.server.port().map(|port| format!(":{port}")).unwrap_or_default();
        format!("{}://{}{port}", self.server.scheme(), self.server.host_str().unwrap_or_default())
    }

    /// Sends `text`, with its first line as the subject. A repeated notification has the same `id`.
    pub async fn send(self, id: &str, text: String) -> Result<(), Failure> {
        let subject: String =
            text.chars().take_while(|c| !c.is_control()).take(SUBJECT_MAX).collect();
        let (site, id) = (self.site(), format!("<{id}@sempre.invalid>"));
        let sent = tokio::task::spawn_blocking(move || {
            let _ = rustls::crypto::ring::default_provider().install_default();
            let message = self.message.subject(subject).message_id(Some(id)).body(text)?;
            let transport = SmtpTransport::from_url(self.server.as_str())?.timeout(Some(TIMEOUT));
            deliver(&transport.build(), &message)
        });
        match sent.await.unwrap_or_else(|error| Err(error.into())) {
            Ok(None) => Ok(()),
            // A repetition would reach the other recipients again, and hold up later notifications.
            Ok(Some(rejected)) => Err(Failure {
                is_final: true,
                ..format!("{site} accepted the mail except for {rejected}").into()
            }),
            Err(why) => Err(format!("{site} did not accept the mail: {why}").into()),
        }
    }
}

/// Sends the mail to each recipient alone if the server rejects it. Returns the rejected recipients
/// if others have received it.
fn deliver(transport: &SmtpTransport, message: &Message) -> anyhow::Result<Option<String>> {
    let (all, began) = (message.envelope(), std::time::Instant::now());
    let error = match transport.send(message) {
        Ok(_) => return Ok(None),
        Err(error) if error.is_permanent() && all.to().len() > 1 => error,
        Err(error) if error.status().is_none() && began.elapsed() >= TIMEOUT => anyhow::bail!(
            "it did not answer in time; a port that begins with TLS, such as 465, needs smtps://"
        ),
        Err(error) if error.to_string().contains("UnknownIssuer") => {
            anyhow::bail!("{error}; add its CA to the system's certificates on every member")
        }
        Err(error) if error.to_string().contains("InvalidContentType") => {
            anyhow::bail!("{error}; a port with STARTTLS, such as 587, needs smtp://")
        }
        Err(error) => return Err(error.into()),
    };
    let mut rejected = Vec::new();
    for (to, number) in all.to().iter().zip(1..) {
        let envelope = Envelope::new(all.from().cloned(), vec![to.clone()])?;
        let failure = transport.send_raw(&envelope, &message.formatted()).err();
        rejected.extend(failure.map(|why| format!("recipient {number} ({why})")));
    }
    anyhow::ensure!(rejected.len() < all.to().len(), error);
    Ok((!rejected.is_empty()).then(|| rejected.join(", ")))
}
