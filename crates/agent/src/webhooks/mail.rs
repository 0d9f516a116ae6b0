//! Sends a notification by e-mail. No message contains more of a URL than its host.

mod server;

use super::http::{Failure, TIMEOUT};
use lettre::{
    Message, SmtpTransport, Transport,
    address::Envelope,
    message::{MessageBuilder, header::ContentType},
};
use reqwest::Url;
use std::time::Duration;

/// The number of characters in a subject.
const SUBJECT_MAX: usize = 150;
/// How long `webhook add` waits for the server. Its request must not time out.
const CHECK_WITHIN: Duration = Duration::from_secs(5);
const FORM: &str = "smtp://USER:PASSWORD@HOST:PORT?from=ADDRESS&to=ADDRESS";

/// A mail server, a sender and the recipients.
pub struct Mail {
    server: Url,
    /// Whether an `smtp` connection must use STARTTLS.
    encrypts: bool,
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
        if server.fragment().is_some() {
            return Err("the URL contains `#`; write it as `%23`".into());
        }
        Ok(Self { server, encrypts, message })
    }

    /// Refuses a new URL if its server rejects the greeting or the login. A server that does not
    /// answer passes, because it may be down only for the moment.
    pub async fn check(self) -> Result<(), String> {
        let site = self.site();
        let tried = tokio::task::spawn_blocking(move || {
            server::transport(&self.server, self.encrypts, CHECK_WITHIN)
                .ok()?
                .test_connection()
                .err()
        });
        match tokio::time::timeout(CHECK_WITHIN, tried).await {
            Ok(Ok(Some(error))) if server::takes_no_password(&error) => {
                Err(format!("{site} cannot be used: {}", server::NO_PASSWORD))
            }
            Ok(Ok(Some(error))) if error.is_permanent() => {
                Err(format!("{site} rejected the greeting or the login: {error}"))
            }
            _ => Ok(()),
        }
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
            let message = self.message.subject(subject).message_id(Some(id)).body(text)?;
            deliver(&server::transport(&self.server, self.encrypts, TIMEOUT)?, &message)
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
        Err(error) if server::takes_no_password(&error) => anyhow::bail!(server::NO_PASSWORD),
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

#[cfg(test)]
mod tests {
    use super::*;
    use std::{
        io::{BufRead, BufReader, Write},
        net::TcpListener,
        thread::JoinHandle,
    };

    const ADDRESSES: &str = "?from=db@example.org&to=ops@example.org";

    /// Serves one connection, and returns the received lines. It offers these mechanisms, and
    /// rejects every login. Like a strict server, it also rejects a greeting with a bare name.
    fn mock(host: &str, mechanisms: &'static str) -> (String, JoinHandle<Vec<String>>) {
        let listener = TcpListener::bind((host, 0)).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let serve = move || {
            let (stream, _) = listener.accept().unwrap();
            let offer = format!("250-hello\r\n250 AUTH {mechanisms}");
            let _ = write!(&stream, "220 ready\r\n");
            let mut received = Vec::new();
            for line in BufReader::new(&stream).lines().map_while(Result::ok) {
                received.push(line.clone());
                let reply = match line.split(' ').next().unwrap() {
                    "EHLO" if !line.contains(['.', '[']) => "504 need a fully-qualified name",
                    "EHLO" => offer.as_str(),
                    "AUTH" => "535 basic authentication is disabled",
                    "MAIL" | "RCPT" | "NOOP" | "." => "250 accepted",
                    "DATA" => "354 go on",
                    "QUIT" => "221 bye",
                    _ => continue,
                };
                let _ = write!(&stream, "{reply}\r\n");
            }
            received
        };
        (address, std::thread::spawn(serve))
    }

    fn mail(server: &str) -> Mail {
        Mail::parse(&format!("smtp://{server}{ADDRESSES}")).unwrap()
    }

    #[tokio::test]
    async fn strict_server_accepts_mail_over_ipv4_and_ipv6() {
        for host in ["127.0.0.1", "::1"] {
            let (address, server) = mock(host, "PLAIN");
            mail(&address).send("1", "text".into()).await.unwrap();
            assert!(server.join().unwrap().contains(&"Subject: text".to_owned()), "{host}");
        }
    }

    #[tokio::test]
    async fn path_sets_the_greeting_and_only_the_server_can_reject_it() {
        let (address, server) = mock("127.0.0.1", "PLAIN");
        let error = mail(&format!("{address}/db1")).check().await.unwrap_err();
        assert!(error.contains("fully-qualified"), "{error}");
        server.join().unwrap();
        // This name is not valid either, but the server accepts it.
        let (address, server) = mock("127.0.0.1", "PLAIN");
        mail(&format!("{address}/db_1.example.org")).check().await.unwrap();
        assert_eq!(server.join().unwrap()[0], "EHLO db_1.example.org");
    }

    #[tokio::test]
    async fn server_that_takes_no_password_is_refused() {
        for (mechanisms, words) in [("XOAUTH2", "OAuth"), ("LOGIN XOAUTH2", "is disabled")] {
            let (address, server) = mock("127.0.0.1", mechanisms);
            let error = mail(&format!("u:secret@{address}")).check().await.unwrap_err();
            assert!(error.contains(words) && !error.contains("secret"), "{error}");
            server.join().unwrap();
        }
        let (address, server) = mock("127.0.0.1", "XOAUTH2");
        let failure = mail(&format!("u:secret@{address}")).send("1", "text".into()).await;
        assert!(failure.unwrap_err().why.contains("OAuth"));
        assert!(server.join().unwrap().iter().all(|line| !line.starts_with("AUTH")));
    }
}
