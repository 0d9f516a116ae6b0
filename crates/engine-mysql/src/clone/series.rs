//! Refuses a MySQL clone between release series, such as 8.4 and 9.7.
//!
//! The clone plugin refuses it too, but only after the recipient has stopped its server, and has
//! deleted its data if it lacks the space for two copies.

use crate::{MysqlJob, MysqlServer};
use anyhow::{Result, bail};
use bytes::Bytes;
use sempre_model::MemberId;
use sempre_mysql::Flavour;

/// The peer call that returns the version number of the running server.
pub const VERSION: &str = "mysql/version";

/// Why a clone between these version numbers, such as 80400, is impossible.
pub fn refusal(flavour: Flavour, recipient: u32, donor: u32) -> Option<String> {
    let series = |version: u32| format!("{}.{}", version / 10_000, version / 100 % 100);
    let (own, other) = (series(recipient), series(donor));
    (flavour == Flavour::Mysql && own != other).then(|| {
        format!(
            "MySQL {own} cannot clone MySQL {other}, because a clone needs the same release series"
        )
    })
}

impl MysqlServer {
    /// Answers [`VERSION`].
    pub(crate) async fn serve_version(&self) -> Result<Bytes> {
        let mut session = self.brief_session().await?;
        let version = sempre_mysql::version(session.query("SELECT @@version").await?.value());
        session.close().await;
        Ok(serde_json::to_vec(&version)?.into())
    }
}

impl MysqlJob {
    /// Fails if the installed programs cannot clone the server of `from`.
    pub(crate) async fn refuse_other_series(&self, from: &MemberId) -> Result<()> {
        let instance = &self.server.instance;
        if instance.flavour() != Flavour::Mysql {
            return Ok(());
        }
        let donor = self.server.ask::<Option<u32>>(from, VERSION, Vec::new()).await?;
        let Some(donor) = donor.flatten() else { return Ok(()) };
        let (major, minor) = sempre_fs_util::run_blocking(|| instance.installation.release_now())?;
        match refusal(Flavour::Mysql, major * 10_000 + minor * 100, donor) {
            Some(why) => bail!(
                "{from} cannot be cloned: {why}; install the newer series on the member that has the older one"
            ),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mysql_clone_needs_the_same_release_series() {
        assert_eq!(refusal(Flavour::Mysql, 80_400, 80_408), None);
        assert_eq!(refusal(Flavour::Mariadb, 110_402, 101_119), None);
        for (recipient, donor, words) in [
            (80_408, 90_704, "MySQL 8.4 cannot clone MySQL 9.7"),
            (90_704, 80_408, "MySQL 9.7 cannot clone MySQL 8.4"),
            (90_704, 90_600, "MySQL 9.7 cannot clone MySQL 9.6"),
        ] {
            let why = refusal(Flavour::Mysql, recipient, donor).unwrap();
            assert!(why.starts_with(words), "{why}");
        }
    }
}
