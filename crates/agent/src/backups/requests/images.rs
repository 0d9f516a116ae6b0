//! Handles requests about disk images.

use super::{Answer, BackupRequestHandler, failed, open, resolve_name};
use sempre_api::{ActionError, backup::ImagesRequest, codes};
use sempre_backup::Repository;
use sempre_backup_jobs::images::check_source;
use sempre_model::{
    ClusterState,
    backup::{BackupChange, DiskImage, ImageChange, image_scope},
};
use serde_json::json;

impl BackupRequestHandler {
    pub(super) async fn answer_images(
        &self,
        record: &ClusterState,
        request: ImagesRequest,
    ) -> Answer {
        let (name, change) = match request {
            ImagesRequest::Add { name, repository, member, path, bitmap, interval_ms } => {
                check_source(&path, bitmap.as_deref()).map_err(|error| {
                    codes::REFUSED.error(format!("image {name} was not added"), error.to_string())
                })?;
                let repository = resolve_name(record, repository.as_deref())?.to_owned();
                (
                    name,
                    ImageChange::Add(DiskImage { repository, member, path, bitmap, interval_ms }),
                )
            }
            ImagesRequest::Remove { name } => (name, ImageChange::Remove),
            ImagesRequest::Run { name, full } => (name, ImageChange::Order { full }),
            ImagesRequest::Prove { name, outcome } => (name, ImageChange::Prove(outcome)),
        };
        let DiskImage { repository, member, .. } = match (&change, record.backups.images.get(&name))
        {
            (ImageChange::Add(image), _) => image.clone(),
            (_, Some(state)) => state.image.clone(),
            (_, None) => {
                let known = Vec::from_iter(record.backups.images.keys().cloned()).join(", ");
                let why = match known.is_empty() {
                    true => "the cluster has no images".to_owned(),
                    false => format!("the images are {known}"),
                };
                let error = codes::REFUSED.error(format!("image `{name}` does not exist"), why);
                return Err(error.next("Name an existing image, or add the image first."));
            }
        };
        let version = self.propose(BackupChange::Image { name: name.clone(), change }).await?;
        Ok(json!({"image": name, "repository": repository, "member": member, "version": version}))
    }

    /// Opens the backups of the database or of the image to which `backup` belongs. Also returns the
    /// key of their alarms, unless the image is no longer backed up to this repository.
    pub(super) async fn open_holder(
        &self,
        record: &ClusterState,
        repository: Option<&str>,
        backup: &str,
    ) -> Result<(Repository, Option<String>), ActionError> {
        let name = resolve_name(record, repository)?;
        let opened = open(&self.location(record, name)?).await?;
        let here = record.backups.images.iter().filter(|(_, s)| s.image.repository == name);
        let mut here = here.map(|(image, _)| image.as_str());
        // The backup of an alarm may be gone.
        let alarmed =
            here.clone().find(|image| super::has_alarm(record, &image_scope(image), backup));
        let holder = match alarmed {
            Some(image) => opened.image(image),
            None => opened.holder_of(backup).await,
        };
        let holder = holder.map_err(failed)?;
        let scope = match holder.image_name() {
            Some(image) => here.find(|known| *known == image).map(image_scope),
            None => Some(name.to_owned()),
        };
        Ok((holder, scope))
    }
}
