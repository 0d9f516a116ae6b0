//! The repositories of machines outside the cluster. Each has the directory `NAME`, and the file
//! `NAME.token` with the hash of its secret. Only a command on this host writes that file.

use super::{Rule, Served, Server};
use crate::{Error, Result, store::wire::Ask};
use sempre_fs_util::locked;
use sempre_model::MemberId;
use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

pub(super) fn token_file(dir: &Path, name: &MemberId) -> PathBuf {
    dir.join(format!("{name}.token"))
}

/// Admits a machine to its directory below `dir`, and returns its secret.
pub fn add(dir: &Path, name: &MemberId) -> io::Result<String> {
    if token_file(dir, name).exists() {
        return Err(io::Error::other(format!("{name} has a token already; remove it first")));
    }
    fs::read_dir(dir)?;
    fs::create_dir_all(dir.join(name.as_str()))?;
    let secret = format!("{:032x}{:032x}", rand::random::<u128>(), rand::random::<u128>());
    sempre_fs_util::write_durably(
        &token_file(dir, name),
        blake3::hash(secret.as_bytes()).to_hex().as_bytes(),
        0o600,
    )?;
    Ok(secret)
}

/// Revokes the secret of a machine. Its repository stays.
pub fn remove(dir: &Path, name: &MemberId) -> io::Result<()> {
    fs::remove_file(token_file(dir, name))?;
    fs::File::open(dir)?.sync_all()
}

/// The names of the admitted machines.
pub fn list(dir: &Path) -> io::Result<std::collections::BTreeSet<String>> {
    Ok(fs::read_dir(dir)?
        .flatten()
        .filter_map(|it| Some(it.file_name().to_str()?.strip_suffix(".token")?.into()))
        .collect())
}

impl Server {
    /// The directory of a request, if its secret is that directory's.
    pub(super) async fn of_machine(&self, ask: &Ask) -> Result<Arc<Served>> {
        let admitted = async {
            let rule = &self.folders.get(ask.folder.parent()?).filter(|it| it.rule.machines)?.rule;
            let name = MemberId::new(ask.folder.file_name()?.to_str()?).ok()?;
            let stored = tokio::fs::read(token_file(&rule.folder, &name)).await.ok()?;
            // Hashes are compared in constant time.
            let is_valid = blake3::Hash::from_hex(stored).ok()?
                == blake3::hash(ask.secret.as_ref()?.0.as_bytes());
            is_valid.then(|| Rule { folder: rule.folder.join(name.as_str()), ..rule.clone() })
        };
        let rule = admitted.await.ok_or_else(|| {
            Error::Refused(
                "the token is not valid for this directory, or the server's disk is not mounted; \
             `sempre backup machines add NAME` on the server prints a new one"
                    .into(),
            )
        })?;
        let mut all = locked(&self.machines);
        Ok(all
            .entry(rule.folder.clone())
            .or_insert_with(|| Served::new(rule, &self.notes, &self.now))
            .clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sempre_model::backup::ServerLocation;
    use sempre_test_support::released::{assert_round_trip, fixture, read_json};

    #[tokio::test]
    async fn token_file_of_release_0_3_0_admits_its_machine() {
        let (dir, notes) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        fs::copy(fixture("ce985631", "state/machines/web1.token"), dir.path().join("web1.token"))
            .unwrap();
        let rule = Rule {
            folder: dir.path().into(),
            window_days: None,
            quota_bytes: None,
            confirm_clock: None,
            machines: true,
        };
        let server = Server::new("server", vec![rule], notes.path());

        let token = read_json(&fixture("ce985631", "state/machine-token.json"));
        assert_round_trip::<ServerLocation>(&token);
        let secret = serde_json::from_value::<ServerLocation>(token).unwrap().secret;
        let ask = Ask { folder: dir.path().join("web1"), secret: Some(secret), ..Ask::default() };
        assert!(server.of_machine(&ask).await.is_ok());
    }
}
