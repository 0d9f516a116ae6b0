//! Azure's checksums and immutable containers, against a mock on loopback. Azurite has no immutable
//! containers.

use crate::{common::s3::HASTE, s3_wal::create};
use anyhow::{Context, Result};
use base64::{Engine, engine::general_purpose::STANDARD};
use md5::{Digest, Md5};
use sempre_backup::{Error, S3, Store};
use sempre_model::backup::{BackupKey, Bucket, BucketService};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

const REFUSED_DELETION: &str = "--part\r\nContent-Type: application/http\r\nContent-ID: 0\r\n\r\n\
    HTTP/1.1 409 This operation is not permitted as the blob is immutable due to a policy.\r\n\
    x-ms-error-code: BlobImmutableDueToPolicy\r\n\r\n--part--\r\n";

/// A container in which no blob can be replaced or deleted.
#[derive(Default)]
struct Container {
    blobs: BTreeMap<String, Vec<u8>>,
    /// The number of the next uploads that are damaged on the way.
    damaged_uploads: usize,
}

fn header<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
}

impl Container {
    /// The status and the body of the response.
    fn answer(&mut self, head: &str, mut body: Vec<u8>) -> (u16, Vec<u8>) {
        let words = Vec::from_iter(head.split(' '));
        match (words[0], words[1]) {
            _ if head.matches("\r\nauthorization: ").count() != 1 => (403, Vec::new()),
            ("POST", _) => (202, REFUSED_DELETION.as_bytes().to_vec()),
            ("PUT", path) if self.blobs.contains_key(path) => (409, Vec::new()),
            ("PUT", path) => {
                if self.damaged_uploads > 0 {
                    self.damaged_uploads -= 1;
                    body[0] ^= 1;
                }
                let checksum = STANDARD.encode(Md5::digest(&body));
                if header(head, "content-md5").is_some_and(|sent| sent != checksum) {
                    return (400, b"<Error><Code>Md5Mismatch</Code></Error>".to_vec());
                }
                self.blobs.insert(path.to_owned(), body);
                (201, Vec::new())
            }
            (_, path) if path.contains("comp=list") => {
                (200, b"<EnumerationResults><Blobs></Blobs></EnumerationResults>".to_vec())
            }
            (_, path) => self.blobs.get(path).map_or((404, Vec::new()), |blob| (200, blob.clone())),
        }
    }
}

async fn serve(mut stream: TcpStream, container: Arc<Mutex<Container>>) -> Result<()> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(char::from(stream.read_u8().await?));
    }
    let length: usize = header(&head, "content-length").unwrap_or("0").parse()?;
    let mut body = vec![0_u8; length];
    stream.read_exact(&mut body).await?;
    let (status, body) = container.lock().unwrap().answer(&head, body);
    let head = format!(
        "HTTP/1.1 {status} Status\r\nconnection: close\r\ncontent-length: {}\r\netag: \"1\"\r\n\
         last-modified: Thu, 01 Jan 2026 00:00:00 GMT\r\n\
         content-type: multipart/mixed; boundary=part\r\n\r\n",
        body.len()
    );
    stream.write_all(head.as_bytes()).await?;
    stream.write_all(&body).await?;
    Ok(stream.shutdown().await?)
}

async fn start(damaged_uploads: usize) -> Result<S3> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let bucket = Bucket {
        endpoint: Some(format!("http://{}/acct", listener.local_addr()?)),
        bucket: "box".into(),
        access_key_id: "acct".into(),
        secret_access_key: BackupKey(STANDARD.encode("made-up")),
        allow_http: true,
        service: Some(BucketService::Azure),
        ..Bucket::default()
    };
    let container = Arc::new(Mutex::new(Container { damaged_uploads, ..Container::default() }));
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream, container.clone()));
        }
    });
    Ok(S3::of_service(BucketService::Azure, &bucket, HASTE)?)
}

#[tokio::test(flavor = "multi_thread")]
async fn immutable_container_holds_a_repository_and_defers_deletions() -> Result<()> {
    let repository = create(start(0).await?).await?;
    let error = repository.store.delete("identity").await.err().context("it was deleted")?;
    assert!(matches!(&error, Error::TooEarly { why, .. } if why.contains("immutable")), "{error}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn upload_that_is_damaged_on_the_way_is_repeated() -> Result<()> {
    let store = start(1).await?;
    store.put_new("object", "content".into()).await?;
    assert_eq!(store.get("object").await?, "content");
    Ok(())
}
