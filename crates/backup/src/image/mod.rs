//! The parts of the repository format that are specific to disk images.
//!
//! Each image has a namespace, `images/NAME/`, with the layout of the database's backups. So the
//! catalog, flags, retention and garbage collection work unchanged in it, and nothing in it can be
//! taken for a database backup or hold back WAL.
//!
//! An image is too large for one block list. Its list is split into *pages*, which are stored in
//! packs like blocks, so a backup shares unchanged pages with its parent. A file list segment has
//! one file, whose blocks are pages, and names the packs of the pages and of their blocks.

mod page;
mod store;

pub use page::Pages;

use crate::{
    Error, Keys, Repository, Result, Secret,
    names::{self, BACKUPS, IMAGES},
};
use sempre_model::MemberId;
use std::{collections::BTreeSet, sync::Arc};
pub(crate) use store::Namespace;

impl Repository {
    /// The backups of one image. Call it on the repository that was opened.
    pub fn image(&self, name: &str) -> Result<Repository> {
        if MemberId::new(name).is_err() {
            return Err(Error::Refused(format!("`{name}` is not a valid image name")));
        }
        // Each image has its own keys, so an object that is moved to another namespace is damaged.
        let derive = |(epoch, key): (&u32, &Secret)| {
            let material = [&key.0[..], name.as_bytes()].concat();
            (*epoch, Secret(blake3::derive_key("sempre 2026 image key", &material)))
        };
        let mut image = self.clone();
        image.keys = Arc::new(Keys { epochs: self.keys.epochs.iter().map(derive).collect() });
        image.root = Some(Arc::new(self.clone()));
        image.namespace = format!("{IMAGES}{name}/").into();
        image.store = Arc::new(Namespace::new(self.store.clone(), image.namespace.clone()));
        Ok(image)
    }

    /// The names of the images that have objects in the repository.
    pub async fn image_names(&self) -> Result<BTreeSet<String>> {
        let listed = self.store.list(IMAGES).await?;
        let names = listed.iter().filter_map(|listed| names::owner(&listed.key, IMAGES));
        Ok(names.filter(|name| MemberId::new(*name).is_ok()).map(str::to_owned).collect())
    }

    /// The namespace that has the backup with this ID or prefix. It is the database's, if no image
    /// has one.
    pub async fn holder_of(&self, wanted: &str) -> Result<Repository> {
        let listed = [self.store.list(BACKUPS).await?, self.store.list(IMAGES).await?].concat();
        let keys = listed.iter().map(|listed| names::split_namespace(&listed.key));
        let fitting = keys
            .filter(|(_, key)| names::owner(key, BACKUPS).is_some_and(|id| id.starts_with(wanted)));
        let mut holders: BTreeSet<_> = fitting.map(|(namespace, _)| namespace).collect();
        if holders.len() > 1 {
            return Err(Error::Refused(format!("`{wanted}` is ambiguous: give the full ID")));
        }
        match holders.pop_first().and_then(|namespace| names::owner(namespace, IMAGES)) {
            Some(name) => self.image(name),
            None => Ok(self.clone()),
        }
    }

    /// The name of the image, if this value came from [`Repository::image`].
    pub fn image_name(&self) -> Option<&str> {
        names::owner(&self.namespace, IMAGES)
    }

    /// The key of an object in the underlying store.
    pub(crate) fn store_key(&self, key: &str) -> String {
        names::in_namespace(&self.namespace, key)
    }
}
