//! `sempre rescue-image`, and the location that an image has.

use super::{failure, source};
use crate::{
    arguments::rescue::RescueImageArgs,
    backup::{location, requests::short_id},
    connect::{self, GlobalOptions},
    terminal::fail::Fail,
};
use anyhow::Context;
use sempre_backup::Secret;
use sempre_backup_jobs::RepositoryLocation;
use sempre_bare_metal::{disks, image, output};
use sempre_model::backup::{BackupKey, SourceId, StoreAt};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::{
    fs,
    path::{Path, PathBuf},
};

const PURPOSE: &str = "rescue image";
/// The directory in which the rescue image mounts the disk of a repository.
const STORE_MOUNT: &str = "/run/sempre-store";

/// The location of the repository, in the trailer of an image. It is encrypted with the backup key.
#[derive(Serialize, Deserialize)]
struct Trailer {
    name: String,
    store: StoreAt,
    /// The file set of the system.
    set: String,
    /// For a directory: the UUID of its file system, and its path in that.
    volume: Option<(String, PathBuf)>,
}

fn volume_of(directory: &Path) -> Option<(String, PathBuf)> {
    let directory = directory.canonicalize().ok()?;
    let found = output(&[
        "findmnt",
        "--json",
        "--output",
        "UUID,TARGET,FSROOT",
        "--target",
        directory.to_str()?,
    ])
    .ok()?;
    let found: serde_json::Value = serde_json::from_str(&found).ok()?;
    let text = |key: &str| found["filesystems"].as_array()?.last()?[key].as_str();
    let inside = Path::new(text("fsroot")?).join(directory.strip_prefix(text("target")?).ok()?);
    Some((text("uuid")?.into(), inside.strip_prefix("/").ok()?.into()))
}

/// `sempre rescue-image`.
pub fn write(global: &GlobalOptions, how: &RescueImageArgs) -> Result<(), Fail> {
    let failed = |error| failure("no image was written", &error);
    connect::block_on_threads(async {
        let set = SourceId::Files(how.system.set().into());
        let place =
            location::of_source(global, &how.system.location, how.repository.clone(), set).await?;
        let source = source(&place, &how.system).await.map_err(failed)?;
        let write = async {
            anyhow::ensure!(!how.file.exists(), "{} exists", how.file.display());
            let directory = std::path::absolute(&how.file)?.with_file_name("");
            let mut file = tempfile::NamedTempFile::new_in(directory)?;
            source.write_image(file.as_file().try_clone()?).await?;
            let (name, store) = (place.name.clone(), place.store.clone());
            // The image has no certificate of the cluster.
            let store = match store {
                StoreAt::Member(on) => StoreAt::Folder(on.folder),
                store => store,
            };
            let volume =
                if let StoreAt::Folder(directory) = &store { volume_of(directory) } else { None };
            if let StoreAt::Folder(directory) = &store {
                eprintln!("note: the new machine needs the disk that has {}", directory.display());
            }
            let set = how.system.set().into();
            let trailer = serde_json::to_vec(&Trailer { name, store, set, volume })?;
            image::append_trailer(
                file.as_file_mut(),
                &Secret::from_text(&place.key.0)?.seal(PURPOSE, &trailer),
            )?;
            file.as_file().sync_all()?;
            Ok(file.persist_noclobber(&how.file).map(drop)?)
        };
        write.await.map_err(failed)?;
        let (file, id, member) = (how.file.display(), &source.snapshot.id, &source.snapshot.member);
        let text = format!(
            "wrote {file} from snapshot {} of {member}; it has no key, and asks for it after its boot\n",
            short_id(id)
        );
        global.print(&json!({"file": how.file, "snapshot": id}), &text);
        Ok(())
    })
}

fn read_trailer(secret: &Secret) -> anyhow::Result<Trailer> {
    let sealed = disks::list().iter().find_map(|disk| image::trailer(&disk.path).ok());
    let sealed = sealed.context("the medium of the image was not found; name the repository with --dir, --s3 or --repository-file")?;
    let opened = secret.unseal(PURPOSE, &sealed).ok().context(
        "the key is wrong. If it has replaced the one of this image, name the repository with --dir, --s3 or --repository-file",
    )?;
    Ok(serde_json::from_slice(&opened)?)
}

/// The file set that the booted image names.
pub(super) fn set(place: &RepositoryLocation) -> Option<String> {
    Some(read_trailer(&Secret::from_text(&place.key.0).ok()?).ok()?.set)
}

/// The repository that the booted image names.
pub(super) fn repository(key: &str) -> anyhow::Result<RepositoryLocation> {
    let secret = Secret::from_text(key)?;
    let Trailer { name, mut store, volume, .. } = read_trailer(&secret)?;
    if let (StoreAt::Folder(directory), Some((uuid, inside))) = (&mut store, volume)
        && !directory.exists()
    {
        let mounted = Path::new(STORE_MOUNT).join(inside);
        if !mounted.exists() {
            fs::create_dir_all(STORE_MOUNT)?;
            disks::activate();
            output(&["mount", "-o", "ro", &format!("UUID={uuid}"), STORE_MOUNT]).with_context(|| {
                format!("the disk with {} was not found; connect it, or mount it and name the repository with --dir", directory.display())
            })?;
        }
        *directory = mounted;
    }
    Ok(RepositoryLocation::new(name, store, BackupKey(secret.to_text())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use sempre_test_support::released::{assert_preserved, fixture};

    #[test]
    fn trailer_of_release_0_4_0_names_the_repository_and_its_disk() {
        let dir = fixture("d69220ca", "rescue-image");
        let secret =
            Secret::from_text(fs::read_to_string(dir.join("key")).unwrap().trim()).unwrap();
        let sealed = image::trailer(&dir.join("web1.iso")).unwrap();
        let opened = secret.unseal(PURPOSE, &sealed).unwrap();
        let trailer: Trailer = serde_json::from_slice(&opened).unwrap();
        assert_preserved(&trailer, &serde_json::from_slice(&opened).unwrap());
        assert_eq!((&*trailer.name, &*trailer.set), ("main", "system"));
        assert_eq!(trailer.store, StoreAt::Folder("/mnt/backup/web1".into()));
        assert_eq!(
            trailer.volume,
            Some(("33333333-3333-4333-8333-333333333333".into(), "web1".into()))
        );
    }
}
