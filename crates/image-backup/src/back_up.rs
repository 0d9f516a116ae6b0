//! Takes a backup of an image.

use crate::{
    Error, ImageBackup, OpenSource, Result,
    catalog::{BLOCK_BYTES, Description, FORMAT},
    copy::copy,
};
use sempre_backup::{Backup, Options, Progress, Repository, Writer, Writing, blocking, shrinkage};
use sempre_model::{Lsn, MemberId};
use std::{sync::Arc, time::Duration};
use tokio::runtime::Handle;

/// The whole image is read after this many backups that relied on a dirty bitmap, or after this time.
/// That bounds the effect of writes that the bitmap did not record.
const BITMAP_BACKUPS_MAX: u32 = 30;
const BITMAP_AGE_MAX_MS: u64 = 7 * 86_400_000;

/// The settings of one backup.
#[derive(Clone, Debug)]
pub struct BackupSettings {
    /// The image's name.
    pub name: String,
    /// The member that reads the image.
    pub member: MemberId,
    /// The device, file or NBD export.
    pub path: String,
    /// Whether to read and store every block again.
    pub full: bool,
    /// The number of threads that read, compress and encrypt.
    pub threads: usize,
    /// The limit of the read rate.
    pub max_bytes_per_s: Option<u64>,
    /// The wall clock, in ms since 1970.
    pub clock: fn() -> u64,
}

/// Takes a backup, and returns it with the notes of its source. `open` gets the bitmap state of the
/// parent, and may block. The objects of a failed backup are removed.
pub async fn back_up(
    repository: &Repository,
    settings: &BackupSettings,
    open: impl FnOnce(Option<String>) -> Result<OpenSource> + Send + 'static,
    progress: Arc<Progress>,
) -> Result<(ImageBackup, Vec<String>)> {
    let image = repository.image(&settings.name)?;
    image.expect_owner().await?;
    if let Err(error) = image.renew_protection().await {
        tracing::warn!("the Object Lock retention of the keys was not renewed: {error}");
    }
    match image.repair_descriptions().await {
        Ok(keys) => keys.iter().for_each(|key| tracing::warn!("{key} was repaired from its copy")),
        Err(error) => tracing::warn!("a damaged manifest was not repaired: {error}"),
    }
    // A member takes one backup of an image at a time, so this ends the attempts of killed workers.
    let owner = Some(settings.member.as_str());
    let writer = Writer::announce_of(&image, (settings.clock)(), !settings.full, owner).await?;
    let id = writer.id().to_owned();
    let written = write(&image, settings, writer, open, progress).await;
    if written.is_err() {
        image.discard_attempt(&id, (settings.clock)()).await;
    }
    written
}

async fn write(
    image: &Repository,
    settings: &BackupSettings,
    mut writer: Writer,
    open: impl FnOnce(Option<String>) -> Result<OpenSource> + Send + 'static,
    progress: Arc<Progress>,
) -> Result<(ImageBackup, Vec<String>)> {
    let mut alarms = Vec::from_iter(image.check_parent(&mut writer).await?);
    let newest = image.backups().await?.pop();
    let sequence = Lsn(newest.as_ref().map_or(1, |newest| newest.start.0 + 1));
    let parent = writer.parent().and_then(|parent| ImageBackup::of(image, parent.clone()).ok());
    let parent_state = parent
        .as_ref()
        .filter(|parent| parent.manifest.member == settings.member)
        .filter(|parent| parent.path() == settings.path)
        .and_then(|parent| parent.description.bitmap_state.clone());
    let (since_unix_ms, relied) = parent.as_ref().map_or((0, 0), |parent| {
        parent.description.last_full_read.unwrap_or((parent.manifest.began_unix_ms, 0))
    });
    let is_due = parent_state.is_some()
        && (relied >= BITMAP_BACKUPS_MAX
            || (settings.clock)().abs_diff(since_unix_ms) > BITMAP_AGE_MAX_MS);
    let parent_state = parent_state.filter(|_| !is_due);
    let has_state = parent_state.is_some();

    let OpenSource { source, bitmap_state, mut notes } = blocking(|| open(parent_state)).await?;
    notes.extend(is_due.then(|| {
        format!("the whole image was read, as it is after a week or after {BITMAP_BACKUPS_MAX} backups with a dirty bitmap")
    }));
    let (began_unix_ms, bytes) = ((settings.clock)(), source.bytes());
    if bytes == 0 {
        return Err(Error::Refused(format!("{} is empty", settings.path)));
    }
    progress.expect(bytes);
    let threads = settings.threads.max(1);
    // No later attempt reuses packs, so they are closed only when they are full.
    let (max_bytes_per_s, save_every) = (settings.max_bytes_per_s, Duration::MAX);
    let options = Options { threads, max_bytes_per_s, save_every, ..Options::default() };
    let writing = Writing::begin(writer, options, progress);
    let trusts_bitmap = has_state && parent.as_ref().is_some_and(|p| p.bytes() == bytes);
    let before = parent.as_ref().map(|parent| parent.block_list(Handle::current()));
    let (copied, writing) =
        blocking(move || (copy(&writing, &*source, before, trusts_bitmap, threads), writing)).await;
    let copied = match copied {
        Ok(copied) => copied,
        Err(error) => {
            writing.abort().await;
            return Err(error);
        }
    };

    let stats = writing.stats();
    alarms.extend(copied.parent_damage.map(|why| {
        format!("the previous backup is damaged ({why}): the affected blocks were stored again")
    }));
    let (path, data_bytes) = (settings.path.clone(), copied.data_bytes);
    // An erased disk keeps its size.
    let newest = newest.and_then(|newest| ImageBackup::of(image, newest).ok());
    let shrunk = newest.and_then(|was| shrinkage("the image", was.data_bytes(), data_bytes));
    let found = image.alarms_of(&stats).await?;
    alarms.extend(shrunk.filter(|_| found.is_empty()).into_iter().chain(found));
    let last_full_read = copied.has_used_bitmap.then_some((since_unix_ms, relied + 1));
    let description =
        Description { format: FORMAT, path, data_bytes, bitmap_state, last_full_read };
    let manifest = Backup {
        parent: parent.map(|parent| parent.manifest.id),
        ended_unix_ms: (settings.clock)(),
        start: sequence,
        stop: sequence,
        label: serde_json::to_string(&description).expect("it has only plain data"),
        block_bytes: BLOCK_BYTES as u32,
        sorted_segments: copied.segments,
        alarms,
        ..Backup::without_log(
            writing.id().to_owned(),
            settings.member.clone(),
            began_unix_ms,
            stats,
        )
    };
    let manifest = writing.publish(manifest).await?;
    Ok((ImageBackup { manifest, repository: image.clone(), description }, notes))
}
