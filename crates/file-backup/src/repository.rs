//! The handle of a file repository.

use crate::{
    Error, PREFIX, Result,
    format::{Cipher, FileType, Objects, config, directory},
    keys::Keys,
};
use sempre_backup::{Secret, Store, unless_missing};
use std::{
    collections::BTreeSet,
    sync::{Arc, OnceLock},
    thread,
};
use tokio::{runtime::Handle, sync::oneshot};

/// Directories are visited recursively, and a path can have 2,048 of them.
const STACK_BYTES: usize = 64 << 20;

/// The file repository in a store. Its password is the backup key as text, so that there is only
/// one secret to keep.
#[derive(Clone)]
pub struct Files {
    pub(crate) store: Arc<dyn Store>,
    pub(crate) key: Secret,
    /// The new key during a key rotation.
    pub(crate) next_key: Option<Secret>,
    /// A key file of a release before 0.3.0 takes half a second and 128 MB to open.
    cipher: Arc<OnceLock<Cipher>>,
    /// The IDs of the snapshots that are no longer listed, and that a collection removes.
    pub forgotten: BTreeSet<String>,
    /// The keys of the objects in which a verification has found damage.
    pub damaged: BTreeSet<String>,
}

impl Files {
    /// Creates a handle for the file repository in `store`. Performs no I/O.
    pub fn new(store: Arc<dyn Store>, key: Secret) -> Self {
        let (cipher, forgotten, damaged) = Default::default();
        Self { store, key, next_key: None, cipher, forgotten, damaged }
    }

    /// Adds the new key of a rotation in progress. Either key may open the repository.
    pub fn or_key(self, next_key: Option<Secret>) -> Self {
        Self { next_key, ..self }
    }

    /// The same repository through another handle of its store.
    pub fn through(self, store: Arc<dyn Store>) -> Self {
        Self { store, ..self }
    }

    /// The location, for messages.
    pub(crate) fn location(&self) -> String {
        format!("{} ({})", self.store.name(), PREFIX.trim_end_matches('/'))
    }

    pub(crate) async fn has_config(&self) -> Result<bool> {
        Ok(unless_missing(self.store.get(&config()).await)?.is_some())
    }

    /// Whether the repository has been initialized.
    pub async fn exist(&self) -> Result<bool> {
        let snapshots = directory(FileType::Snapshot);
        Ok(self.has_config().await? || !self.store.list(&snapshots).await?.is_empty())
    }

    /// Opens the repository, and runs blocking `work` on it.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        doing: &'static str,
        work: impl FnOnce(&Files, &Objects) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        self.blocking(doing, |files, runtime| {
            let cipher = match files.cipher.get() {
                Some(cipher) => cipher,
                None => {
                    let master = Keys::read(files, runtime)?.open()?.master;
                    files.cipher.get_or_init(|| Cipher::new(&master))
                }
            };
            let (store, runtime, cipher) = (files.store.clone(), runtime.clone(), *cipher);
            work(files, &Objects { store, runtime, cipher, written: Default::default() })
        })
        .await
    }

    /// Runs `work` on its own thread, and converts a panic into an error.
    async fn blocking<T: Send + 'static>(
        &self,
        doing: &'static str,
        work: impl FnOnce(&Files, &Handle) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let failed = |why: String| Error::Repository { doing, repository: self.location(), why };
        let (files, runtime, (done, result)) =
            (self.clone(), Handle::current(), oneshot::channel());
        let work = move || drop(done.send(work(&files, &runtime)));
        let thread = thread::Builder::new().stack_size(STACK_BYTES).spawn(work);
        thread.map_err(|error| failed(error.to_string()))?;
        result.await.map_err(|_| failed("internal error".into()))?
    }

    /// Initializes the repository if it does not exist, and repairs its keys and its configuration.
    pub(crate) async fn init(&self) -> Result<()> {
        self.blocking("initialize the file backup repository", |files, runtime| {
            let cipher = Cipher::new(&Keys::read(files, runtime)?.prepare()?);
            if *files.cipher.get_or_init(|| cipher) != cipher {
                let why = "the repository was replaced while it was open".into();
                return Err(Error::Damaged { repository: files.location(), why });
            }
            Ok(())
        })
        .await
    }

    /// Adds the new key and removes the current one. An interrupted call can be repeated.
    pub async fn change_key(&self, new: &Secret) -> Result<()> {
        if !self.exist().await? {
            return Ok(());
        }
        let (new, doing) = (new.clone(), "change the key of the file backups");
        self.blocking(doing, move |files, runtime| Keys::read(files, runtime)?.change(&new)).await
    }
}
