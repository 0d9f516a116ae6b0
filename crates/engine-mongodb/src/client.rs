//! A minimal MongoDB client: commands over OP_MSG, and SCRAM-SHA-256.

use anyhow::{Context, Result, bail, ensure};
use bson::{Binary, Bson, Document, RawDocument, doc, spec::BinarySubtype};
use bytes::Bytes;
use sempre_wire::pg::scram::{self, ClientBinding, ClientKey, Secret, ServerKey};
use std::{any::Any, time::Duration};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader},
    time::{error::Elapsed, timeout},
};

/// The operation of a command and of its reply.
pub const OP_MSG: i32 = 2013;
/// The header, the flags and the kind of the only section.
pub const PREFIX_BYTES: usize = 21;
/// MongoDB's limit on the size of a message.
const MESSAGE_MAX: usize = 48_000_000;
/// How long the server may be silent during a command, unless the caller removes the limit.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// That limit applies to each part of this size, so that a large batch can cross a slow network.
const PART_BYTES: usize = 64 << 10;

/// An error that the server returned.
#[derive(Debug, thiserror::Error)]
#[error("{message} (MongoDB error {code})")]
pub struct ServerError {
    pub code: i64,
    pub message: String,
}

/// The code of the server's error, if it is one.
pub fn error_code(error: &anyhow::Error) -> Option<i64> {
    error.downcast_ref::<ServerError>().map(|error| error.code)
}

/// The keys of the last login, with the salt for which they were derived. The derivation takes
/// several milliseconds, which a failover should not wait for.
#[derive(Clone, Default)]
pub struct KeyCache(Option<(String, ClientKey, ServerKey)>);

trait Transport: Any + AsyncRead + AsyncWrite + Send + Sync + Unpin {}
impl<T: Any + AsyncRead + AsyncWrite + Send + Sync + Unpin> Transport for T {}

/// A connection to one server. It is unusable after an error that the server did not return.
pub struct Connection {
    stream: BufReader<Box<dyn Transport>>,
    timeout: Duration,
    version_num: Option<u32>,
}

impl Connection {
    /// Uses an open stream.
    pub fn over(stream: impl AsyncRead + AsyncWrite + Send + Sync + Unpin + 'static) -> Self {
        Self {
            stream: BufReader::new(Box::new(stream)),
            timeout: COMMAND_TIMEOUT,
            version_num: None,
        }
    }

    /// The version of the running server as one number, such as 80023.
    pub(crate) async fn version_num(&mut self) -> Result<u32> {
        if let Some(known) = self.version_num {
            return Ok(known);
        }
        let build = self.admin(bson::doc! { "buildInfo": 1 }).await?;
        let parts = build.get_array("versionArray")?.iter().take(3).filter_map(|it| it.as_i32());
        Ok(*self.version_num.insert(parts.fold(0, |all, part| all * 100 + part.unsigned_abs())))
    }

    /// Lets commands take any time, for those whose duration depends on the data.
    pub(crate) fn remove_timeout(&mut self) {
        self.timeout = Duration::MAX;
    }

    /// The stream that was given to [`Self::over`].
    pub(crate) fn into_stream(self) -> Box<dyn Any> {
        self.stream.into_inner()
    }

    /// Runs a command in the database `admin`.
    pub async fn admin(&mut self, command: Document) -> Result<Document> {
        self.run("admin", command).await
    }

    /// Runs a command. An error of the command or of its write concern is returned as an error.
    pub async fn run(&mut self, database: &str, command: Document) -> Result<Document> {
        Ok(Document::from_reader(&self.run_raw(database, command, &[]).await?[..])?)
    }

    /// Like [`Self::run`], with encoded documents to insert, and with an encoded reply.
    pub(crate) async fn run_raw(
        &mut self,
        database: &str,
        mut command: Document,
        documents: &[u8],
    ) -> Result<Bytes> {
        let name = command.keys().next().cloned().unwrap_or_default();
        command.insert("$db", database);
        command.insert("$readPreference", doc! { "mode": "primaryPreferred" });
        let bytes = match self.exchange(&command, documents).await {
            Err(error) if error.is::<Elapsed>() => bail!("MongoDB did not answer `{name}` in time"),
            result => result?,
        };
        // A batch of documents is large, and is never an error.
        if RawDocument::from_bytes(&bytes)?.get_document("cursor").is_ok() {
            return Ok(bytes);
        }
        let reply = Document::from_reader(&bytes[..])?;
        let failed = (number(&reply, "ok") != Some(1)).then_some(&reply);
        let write = reply.get_array("writeErrors").ok().and_then(|all| all.first()?.as_document());
        match failed.or(write).or(reply.get_document("writeConcernError").ok()) {
            Some(error) => Err(ServerError {
                code: number(error, "code").unwrap_or_default(),
                message: format!("`{name}` failed: {}", text(error, "errmsg")),
            }
            .into()),
            None => Ok(bytes),
        }
    }

    async fn exchange(&mut self, command: &Document, documents: &[u8]) -> Result<Bytes> {
        let mut head = message(command, 0)?;
        if !documents.is_empty() {
            // A section of kind 1 is not subject to the size limit of a document.
            const NAME: &[u8] = b"documents\0";
            head.push(1);
            head.extend(i32::try_from(4 + NAME.len() + documents.len())?.to_le_bytes());
            head.extend(NAME);
            let length = i32::try_from(head.len() + documents.len())?;
            head[..4].copy_from_slice(&length.to_le_bytes());
        }
        for part in head.chunks(PART_BYTES).chain(documents.chunks(PART_BYTES)) {
            timeout(self.timeout, self.stream.write_all(part)).await??;
        }
        timeout(self.timeout, self.stream.flush()).await??;
        let length = timeout(self.timeout, self.stream.read_u32_le()).await?;
        let length = length.context("MongoDB closed the connection")? as usize;
        ensure!((PREFIX_BYTES..=MESSAGE_MAX).contains(&length), "the server is not MongoDB");
        let mut reply = vec![0; length];
        for part in reply[4..].chunks_mut(PART_BYTES) {
            timeout(self.timeout, self.stream.read_exact(part)).await??;
        }
        ensure!(reply[12..16] == OP_MSG.to_le_bytes(), "the server is not MongoDB");
        Ok(Bytes::from(reply).slice(PREFIX_BYTES..))
    }

    /// The first document of a collection that matches `filter`, in natural order.
    pub async fn find_one(
        &mut self,
        database: &str,
        collection: &str,
        filter: Document,
    ) -> Result<Option<Document>> {
        let find = doc! { "find": collection, "filter": filter, "limit": 1, "singleBatch": true };
        let reply = self.run(database, find).await?;
        Ok(documents(reply.get_document("cursor")?, "firstBatch").next().cloned())
    }

    /// Logs in as a user of `database`.
    pub async fn log_in(&mut self, database: &str, user: &str, password: &str) -> Result<()> {
        self.log_in_cached(database, user, password, &mut KeyCache::default()).await
    }

    /// Like [`Self::log_in`]. `cache` must belong to this password.
    pub(crate) async fn log_in_cached(
        &mut self,
        database: &str,
        user: &str,
        password: &str,
        cache: &mut KeyCache,
    ) -> Result<()> {
        let binary = |bytes: Vec<u8>| Binary { subtype: BinarySubtype::Generic, bytes };
        let mut client = scram::Client::for_user(user, rand::random(), ClientBinding::None);
        let start = doc! {
            "saslStart": 1,
            "mechanism": scram::MECHANISM,
            "payload": binary(client.first().to_vec()),
            "options": { "skipEmptyExchange": true },
        };
        let reply = self.run(database, start).await?;
        let challenge = reply.get_binary_generic("payload")?;
        let salt = String::from_utf8_lossy(challenge);
        let salt = salt.split_once(",s=").map_or("", |(_, salt)| salt);
        let secret = match &cache.0 {
            Some((known, client, server)) if known == salt => {
                Secret::Keys { client, server: Some(server) }
            }
            _ => Secret::Password(password.as_bytes()),
        };
        let proof = client.answer(challenge, secret)?;
        let id = reply.get_i32("conversationId")?;
        let next = doc! { "saslContinue": 1, "conversationId": id, "payload": binary(proof) };
        client.finish(self.run(database, next).await?.get_binary_generic("payload")?)?;
        if let Some((client, server)) = client.keys().cloned() {
            cache.0 = Some((salt.to_owned(), client, server));
        }
        Ok(())
    }
}

/// Encodes a command, or the reply to the request with the ID `response_to`.
pub fn message(body: &Document, response_to: i32) -> Result<Vec<u8>> {
    let body = body.to_vec()?;
    let header = [i32::try_from(PREFIX_BYTES + body.len())?, 1, response_to, OP_MSG, 0];
    Ok(header.iter().flat_map(|field| field.to_le_bytes()).chain([0]).chain(body).collect())
}

/// A numeric field of any type.
pub fn float(document: &Document, key: &str) -> Option<f64> {
    match document.get(key)? {
        Bson::Double(value) => Some(*value),
        Bson::Int32(value) => Some(f64::from(*value)),
        Bson::Int64(value) => Some(*value as f64),
        _ => None,
    }
}

/// A numeric field of any type, without its fraction.
pub fn number(document: &Document, key: &str) -> Option<i64> {
    float(document, key).map(|value| value as i64)
}

/// A text field, or the empty string.
pub fn text<'a>(document: &'a Document, key: &str) -> &'a str {
    document.get_str(key).unwrap_or_default()
}

/// A Boolean field, or false.
pub fn flag(document: &Document, key: &str) -> bool {
    document.get_bool(key).unwrap_or_default()
}

/// The documents of an array field.
pub fn documents<'a>(
    document: &'a Document,
    key: &str,
) -> impl Iterator<Item = &'a Document> + use<'a> {
    document.get_array(key).ok().into_iter().flatten().filter_map(Bson::as_document)
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn answer(bytes: &[u8]) -> Result<Document> {
        let (client, mut server) = tokio::io::duplex(4096);
        server.write_all(bytes).await.unwrap();
        Connection::over(client).admin(doc! { "ping": 1 }).await
    }

    #[tokio::test]
    async fn foreign_protocol_and_write_concern_error_are_errors() {
        let error = answer(b"HTTP/1.1 400 Bad Request\r\n").await.unwrap_err();
        assert_eq!(error.to_string(), "the server is not MongoDB");
        let body = doc! { "ok": 1.0, "writeConcernError": { "code": 64, "errmsg": "timed out" } };
        let body = body.to_vec().unwrap();
        let header = [(PREFIX_BYTES + body.len()) as i32, 2, 1, OP_MSG, 0].map(i32::to_le_bytes);
        let error = answer(&[&header.concat()[..], &[0], &body].concat()).await.unwrap_err();
        assert_eq!(error_code(&error), Some(64));
    }

    #[tokio::test]
    async fn reply_may_take_longer_than_the_timeout_while_it_arrives() {
        let (client, mut server) = tokio::io::duplex(PART_BYTES);
        let mut connection = Connection::over(client);
        connection.timeout = Duration::from_millis(200);
        let reply = message(&doc! { "ok": 1, "data": "x".repeat(12 * PART_BYTES) }, 1).unwrap();
        let trickle = async {
            for part in reply.chunks(PART_BYTES) {
                server.write_all(part).await.unwrap();
                tokio::time::sleep(Duration::from_millis(25)).await;
            }
        };
        // If the test is delayed until both timers are due, the next part arrives first.
        let ((), reply) = tokio::join!(biased; trickle, connection.admin(doc! { "ping": 1 }));
        assert_eq!(text(&reply.unwrap(), "data").len(), 12 * PART_BYTES);
        let silence = connection.admin(doc! { "ping": 1 }).await.unwrap_err();
        assert_eq!(silence.to_string(), "MongoDB did not answer `ping` in time");
    }
}
