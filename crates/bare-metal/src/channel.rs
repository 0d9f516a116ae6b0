//! The connection between a boot drill and its guest, which has no network: a virtio serial port.
//!
//! The guest sends a [`Request`] as one line of JSON. A response is a line with its length or its
//! error, and then its bytes.

use anyhow::{Context, anyhow};
use async_trait::async_trait;
use bytes::Bytes;
use sempre_backup::{Append, Error, Listed, Result, Store};
use serde::{Deserialize, Serialize};
use std::{
    fs::{self, File},
    io::{self, BufRead, BufReader, Read, Write},
    ops::Range,
    path::Path,
    sync::Mutex,
};

/// The name of the port.
pub(crate) const PORT: &str = "sempre.drill";

/// A message of the guest.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    /// Asks for the [`Task`].
    Begin,
    Get(String, Option<Range<u64>>),
    List(String),
    /// The recovery has ended, with this error.
    Restored(Option<String>),
    Booted,
    Passed,
    /// The check with this number has failed, with this output.
    CheckFailed(usize, String),
}

/// What the guest restores.
#[derive(Serialize, Deserialize)]
pub(crate) struct Task {
    pub(crate) keys: (String, Option<String>),
    pub(crate) snapshot: String,
    pub(crate) checks: Vec<String>,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Header {
    Bytes(usize),
    Missing,
    Failed(String),
}

/// The host's answer to a request for objects. The guest can read only the file backups.
pub(crate) async fn read(store: &dyn Store, request: &Request) -> Result<Bytes> {
    let is_allowed = |key: &str| key.starts_with(sempre_file_backup::PREFIX) && !key.contains("..");
    match request {
        Request::Get(key, None) if is_allowed(key) => store.get(key).await,
        Request::Get(key, Some(range)) if is_allowed(key) => {
            store.get_range(key, range.clone()).await
        }
        Request::List(prefix) if is_allowed(prefix) => {
            Ok(serde_json::to_vec(&store.list(prefix).await?).unwrap_or_default().into())
        }
        _ => Err(refused()),
    }
}

fn refused() -> Error {
    Error::Refused("the guest of a drill can only read the file backups".into())
}

/// The guest's end.
#[derive(Debug)]
pub(crate) struct Port(Mutex<BufReader<File>>);

impl Port {
    pub(crate) fn open() -> anyhow::Result<Self> {
        let mut all = fs::read_dir("/sys/class/virtio-ports")?.flatten();
        let own = all.find(|it| {
            fs::read_to_string(it.path().join("name")).is_ok_and(|it| it.trim() == PORT)
        });
        let path = Path::new("/dev")
            .join(own.context("this machine is not the guest of a drill")?.file_name());
        Ok(Self(Mutex::new(BufReader::new(File::options().read(true).write(true).open(path)?))))
    }

    /// The response, or `None` for a missing object.
    pub(crate) fn ask(&self, request: &Request) -> anyhow::Result<Option<Bytes>> {
        let (mut port, mut line) = (sempre_fs_util::locked(&self.0), String::new());
        port.get_mut().write_all((serde_json::to_string(request)? + "\n").as_bytes())?;
        port.read_line(&mut line)?;
        match serde_json::from_str(&line)? {
            Header::Bytes(count) => {
                let mut bytes = vec![0; count];
                port.read_exact(&mut bytes)?;
                Ok(Some(bytes.into()))
            }
            Header::Missing => Ok(None),
            Header::Failed(why) => Err(anyhow!(why)),
        }
    }

    fn object(&self, key: &str, request: &Request) -> Result<Bytes> {
        let (key, repository) = (key.to_owned(), self.name().to_owned());
        match self.ask(request) {
            Ok(found) => found.ok_or(Error::Missing { key, repository }),
            Err(why) => Err(Error::Store { doing: "read", key, repository, why: why.to_string() }),
        }
    }
}

#[async_trait]
impl Store for Port {
    fn name(&self) -> &str {
        "the repository of the drill"
    }

    async fn get(&self, key: &str) -> Result<Bytes> {
        self.object(key, &Request::Get(key.into(), None))
    }

    async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Bytes> {
        self.object(key, &Request::Get(key.into(), Some(range)))
    }

    async fn list(&self, prefix: &str) -> Result<Vec<Listed>> {
        let listed = serde_json::from_slice(&self.object(prefix, &Request::List(prefix.into()))?);
        listed.map_err(|error| Error::Io {
            doing: "list",
            path: prefix.into(),
            source: io::Error::from(error),
        })
    }

    async fn put_new(&self, _key: &str, _bytes: Bytes) -> Result<()> {
        Err(refused())
    }

    async fn delete(&self, _key: &str) -> Result<()> {
        Err(refused())
    }

    async fn barrier(&self) -> Result<()> {
        Ok(())
    }

    async fn append_new(&self, _key: &str) -> Result<Box<dyn Append>> {
        Err(refused())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::de::DeserializeOwned;
    use serde_json::Value;

    /// The guest runs the program of its snapshot, so a message must keep its exact form.
    fn assert_unchanged<T: Serialize + DeserializeOwned>(name: &str) {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../cli/tests/all/upgrade/fixtures");
        let file = dir.join(format!("d69220ca/state/drill-{name}.json"));
        let stored: Value = serde_json::from_slice(&fs::read(file).unwrap()).unwrap();
        let parsed = Vec::<T>::deserialize(&stored).unwrap();
        assert_eq!(serde_json::to_value(parsed).unwrap(), stored);
    }

    #[test]
    fn messages_for_a_guest_of_release_0_4_0_are_unchanged() {
        assert_unchanged::<Request>("requests");
        assert_unchanged::<Header>("headers");
        assert_unchanged::<Task>("tasks");
        assert_unchanged::<Listed>("listing");
    }
}
