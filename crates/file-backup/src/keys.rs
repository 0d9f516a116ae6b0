//! The key files and the configuration: their creation, repair and rotation. All calls block.
//!
//! Nothing can be read without the master key, so two key files have it. Only `restic` and earlier
//! releases use the configuration. It shows which master key is the right one if concurrent
//! initializations have left several.

use crate::{
    Error, Files, PREFIX, Result,
    format::{
        COMPRESSION, Cipher, FileType, Id, MasterKey, config, directory, hash, key, key_file,
        open_key_file,
    },
};
use bytes::Bytes;
use sempre_backup::{Error as StoreError, Secret, unless_damaged, unless_exists};
use serde_json::json;
use tokio::runtime::Handle;

/// The number of key files for each key, so that one damaged file does not lock the repository.
const KEY_COPIES: usize = 2;

/// An irreducible polynomial for the chunker of `restic`. sempre has another chunker.
const POLYNOMIAL: &str = "3da3358b4dc173";
/// This file makes the lock directory exist. Otherwise `restic` creates the directory, and if it
/// runs as root, sempre has no access to it.
const LOCKS_NOTE: &str = "The program restic keeps its locks here while it runs.\n";

/// The stored key files and configuration.
pub(crate) struct Keys<'a> {
    files: &'a Files,
    runtime: &'a Handle,
    intact: Vec<(String, Bytes)>,
    damaged: Vec<String>,
    config: Option<Bytes>,
}

/// The key files that a password opens.
pub(crate) struct Opened {
    pub(crate) master: MasterKey,
    /// Those with this master key.
    copies: Vec<String>,
    /// Those of an initialization that did not create the configuration.
    unused: Vec<String>,
}

impl<'a> Keys<'a> {
    pub(crate) fn read(files: &'a Files, runtime: &'a Handle) -> Result<Self> {
        let get = |key: &str| unless_damaged(runtime.block_on(files.store.get(key)));
        let exists = runtime.block_on(files.has_config())?;
        let config = if exists { get(&config())? } else { None };
        let mut keys = Self { files, runtime, intact: Vec::new(), damaged: Vec::new(), config };
        for listed in runtime.block_on(files.store.list(&directory(FileType::Key)))? {
            match get(&listed.key)?.filter(|file| key(FileType::Key, &hash(file)) == listed.key) {
                Some(file) => keys.intact.push((listed.key, file)),
                None => keys.damaged.push(listed.key),
            }
        }
        Ok(keys)
    }

    fn opens_config(&self, cipher: &Cipher) -> bool {
        self.config.as_ref().is_some_and(|config| cipher.open(config).is_some())
    }

    /// The objects that the next backup repairs.
    pub(crate) fn damage(&self, cipher: &Cipher) -> impl Iterator<Item = String> {
        self.damaged.iter().cloned().chain((!self.opens_config(cipher)).then(config))
    }

    fn open_with(&self, secret: &Secret) -> Option<Opened> {
        let password = secret.to_text();
        let open =
            |(name, file): &(String, Bytes)| Some((name.clone(), open_key_file(file, &password)?));
        let all = Vec::from_iter(self.intact.iter().filter_map(open));
        let best = all.iter().find(|(_, master)| self.opens_config(&Cipher::new(master)));
        let master = best.or(all.first())?.1.clone();
        let (mut copies, mut unused) = (Vec::new(), Vec::new());
        for (name, other) in all {
            (if other.encrypt == master.encrypt { &mut copies } else { &mut unused }).push(name);
        }
        Some(Opened { master, copies, unused })
    }

    /// Opens the key files with the backup key, or with the new one of a rotation.
    pub(crate) fn open(&self) -> Result<Opened> {
        let opened = self.open_with(&self.files.key);
        opened.or_else(|| self.open_with(self.files.next_key.as_ref()?)).ok_or_else(|| {
            let repository = self.files.location();
            match self.intact.is_empty() {
                true => Error::Damaged { repository, why: "no key file is intact".into() },
                false => Error::WrongKey { repository },
            }
        })
    }

    fn put(&self, key: &str, content: impl Into<Bytes>) -> Result<()> {
        unless_exists(self.runtime.block_on(self.files.store.put_new(key, content.into())))?;
        Ok(self.runtime.block_on(self.files.store.barrier())?)
    }

    /// An immutable store keeps a young object, which does no harm.
    fn remove(&self, keys: &[String]) -> Result<()> {
        keys.iter().try_for_each(|key| match self.runtime.block_on(self.files.store.delete(key)) {
            Ok(()) | Err(StoreError::TooEarly { .. } | StoreError::Missing { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        })
    }

    fn add_copies(&self, master: &MasterKey, secret: &Secret, count: usize) -> Result<()> {
        (0..count).try_for_each(|_| {
            let file = key_file(master, &secret.to_text());
            self.put(&key(FileType::Key, &hash(&file)), file)
        })
    }

    fn add_config(&self, master: &MasterKey) -> Result<()> {
        let id = Id(rand::random());
        let content = json!({
            "version": 2, "id": id, "chunker_polynomial": POLYNOMIAL, "compression": COMPRESSION,
        });
        let mut sealed = Vec::new();
        Cipher::new(master).seal(content.to_string().as_bytes(), &mut sealed);
        self.put(&format!("{PREFIX}locks/note"), LOCKS_NOTE)?;
        self.put(&config(), sealed)
    }

    /// Initializes an empty repository, or repairs an existing one. Returns its master key.
    pub(crate) fn prepare(mut self) -> Result<MasterKey> {
        let files = self.files;
        let list = |kind| self.runtime.block_on(files.store.list(&directory(kind)));
        if self.config.is_none() && list(FileType::Pack)?.is_empty() {
            // A rotation in progress may already have passed the file repository.
            let master = MasterKey::random();
            self.add_copies(&master, files.next_key.as_ref().unwrap_or(&files.key), KEY_COPIES)?;
            self.add_config(&master)?;
            self = Self::read(files, self.runtime)?;
        }
        self.repair()
    }

    /// Completes the key files and the configuration. Returns the master key.
    fn repair(self) -> Result<MasterKey> {
        let files = self.files;
        let Opened { master, copies, unused } = self.open()?;
        if !self.opens_config(&Cipher::new(&master)) {
            if !unused.is_empty() {
                let why = format!("{} is damaged, and the key files disagree", config());
                return Err(Error::Damaged { repository: files.location(), why });
            }
            self.remove(&[config()])?;
            self.add_config(&master)?;
        }
        // A rotation replaces the key files itself.
        if files.next_key.is_none() {
            self.add_copies(&master, &files.key, KEY_COPIES.saturating_sub(copies.len()))?;
            self.remove(&[&self.damaged[..], &unused].concat())?;
        }
        Ok(master)
    }

    /// Whether `cipher` cannot open the first snapshot or index file that matches its hash.
    fn has_other_master(&self, cipher: &Cipher) -> Result<bool> {
        let store = &self.files.store;
        for kind in [FileType::Snapshot, FileType::Index] {
            for listed in self.runtime.block_on(store.list(&directory(kind)))? {
                let file = unless_damaged(self.runtime.block_on(store.get(&listed.key)))?;
                if let Some(file) = file.filter(|it| key(kind, &hash(it)) == listed.key) {
                    return Ok(cipher.open(&file).is_none());
                }
            }
        }
        Ok(false)
    }

    /// Gives a copy the master key of its source.
    pub(crate) fn adopt(self, master: &MasterKey) -> Result<()> {
        let refuse = |old: &str| {
            Err(Error::Refused(format!(
                "the file backups in {} have another master key, because the original's were \
                 deleted and begun again. Create a new copy; the old one {old}",
                self.files.location()
            )))
        };
        match self.open() {
            Ok(opened) if opened.master.encrypt != master.encrypt => {
                return refuse("still restores");
            }
            Ok(_) => return self.repair().map(drop),
            // Its damaged key files are all that remains of its master key.
            Err(_) if self.has_other_master(&Cipher::new(master))? => {
                return refuse("has no usable key file");
            }
            Err(_) => self.add_copies(master, &self.files.key, KEY_COPIES)?,
        }
        if self.config.is_none() {
            self.add_config(master)?;
        }
        if self.damaged.is_empty() && self.config.is_none() {
            Ok(())
        } else {
            Self::read(self.files, self.runtime)?.repair().map(drop)
        }
    }

    /// Replaces the key files. An interrupted call can be repeated.
    pub(crate) fn change(self, new: &Secret) -> Result<()> {
        let present = self.open_with(new).map(|opened| opened.copies.len());
        if present.is_some() && self.open_with(&self.files.key).is_none() {
            return Ok(());
        }
        let old = self.open()?;
        self.add_copies(&old.master, new, old.copies.len().saturating_sub(present.unwrap_or(0)))?;
        // The old key files are removed only after a new one was read back.
        let added = Self::read(self.files, self.runtime)?.open_with(new);
        let added = added.ok_or(Error::WrongKey { repository: self.files.location() })?;
        let replaced = old.copies.into_iter().chain(old.unused);
        self.remove(&Vec::from_iter(replaced.filter(|name| !added.copies.contains(name))))
    }
}
