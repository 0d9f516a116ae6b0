//! Chooses the database's binaries for a restore.

use crate::{backup::location, terminal::fail::Fail};
use sempre_backup_jobs::RestoreRequest;
use sempre_member::{Config, MemberDir};
use sempre_model::Engine;
use std::{
    fs,
    path::{Path, PathBuf},
};

/// The directories of binaries that a member knows: the configured one, and that of its last major
/// upgrade.
pub struct Binaries(Vec<PathBuf>);

impl Binaries {
    /// The member's user can change the second, so root must not run what it finds there.
    pub fn of(config: Option<&Config>, engine: Engine) -> Self {
        if engine.default_topology().has_separate_nodes() {
            return Self(
                config.iter().map(|config| MemberDir::new(config).ndb_programs()).collect(),
            );
        }
        let configured = config.and_then(|config| config.bin_dir(engine)).map(Path::to_owned);
        let link = config.map(|config| MemberDir::new(config).upgraded_binaries());
        let by_version =
            location::backup_engine(engine).is_ok_and(|it| it.finds_binaries_by_version());
        let upgraded = link.filter(|_| by_version).and_then(|link| fs::read_link(link).ok());
        Self(configured.into_iter().chain(upgraded).collect())
    }

    /// Completes a request that names no binaries. A backup from before a major upgrade needs others
    /// than one after it. If none of these fit, the engine searches the usual places.
    pub async fn choose<'a>(&'a self, request: &mut RestoreRequest<'a>) -> Result<(), Fail> {
        let engine = location::engine(request.repository)?;
        if request.bin_dir.is_some() {
            return Ok(());
        }
        for dir in &self.0 {
            request.bin_dir = Some(dir);
            if !engine.finds_binaries_by_version() || engine.check_binaries(request).await.is_ok() {
                return Ok(());
            }
        }
        request.bin_dir = None;
        Ok(())
    }
}
