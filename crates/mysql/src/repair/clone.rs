//! Clones a MySQL server with `CLONE INSTANCE`. The recipient must be a running server, so an empty
//! temporary server fetches the data into another directory and is then stopped.

use crate::{
    Error, Instance, Result, Upstream, quoted,
    repair::copy::{COPY, remove},
    server::{private::PrivateServer, settings::DEFAULTS},
};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::sleep;

/// The name of the temporary server's staging directory.
pub(crate) const FETCHER: &str = "fetcher";
/// Marks a clone that may still have the replication metadata of its donor.
const CLONED: &str = "sempre.cloned";
/// The temporary server needs no durability.
const NO_DURABILITY: [&str; 4] = [
    "--innodb-flush-method=nosync",
    "--innodb-doublewrite=OFF",
    "--innodb-flush-log-at-trx-commit=0",
    "--innodb-redo-log-capacity=8M",
];
/// The settings that must be equal on the donor and the recipient.
pub(crate) const MUST_MATCH: [&str; 5] = [
    "character_set_filesystem",
    "character_set_server",
    "collation_server",
    "innodb_data_file_path",
    "innodb_page_size",
];
/// The error code for a refusal by the donor.
const REFUSED: u16 = 3862;
/// The error code for a donor of another release series.
const OTHER_SERIES: u16 = 3864;
/// The donor's error code for too many concurrent clones.
const TOO_MANY: &str = "3634";
/// The pause before a busy donor is tried again.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

impl Instance {
    /// Discards the replication metadata of a new clone. The clone of a standby names relay logs
    /// that were not copied, so its applier cannot start.
    pub(crate) async fn forget_donor(&self, session: &mut crate::Session) -> Result<()> {
        let data = &self.layout.data_dir;
        let marker = data.join(CLONED);
        if !marker.exists() {
            return Ok(());
        }
        session.run(["RESET REPLICA ALL"]).await?;
        // The removal is synced, because later relay logs may hold acknowledged commits.
        std::fs::remove_file(&marker)
            .and_then(|()| sempre_fs_util::sync(data))
            .map_err(Error::io("remove", &marker))
    }

    /// The amount of data that [`Instance::fetch`] has received. It blocks.
    pub fn fetched_bytes(&self) -> u64 {
        crate::data_bytes(&sempre_fs_util::beside(&self.layout.data_dir, COPY))
    }

    /// Replaces the data with a clone of a remote server that uses the cluster's `parameters`. The
    /// local server must be stopped. `password` is that of the agent's account.
    pub async fn fetch(
        &self,
        from: &Upstream,
        password: &str,
        parameters: &BTreeMap<String, String>,
        system_identifier: u64,
    ) -> Result<()> {
        self.remove_staging()?;
        let (fetcher, copy) = (self.staging(FETCHER)?, self.staging(COPY)?);
        let (scratch, target) = (&fetcher.layout.data_dir, &copy.layout.data_dir);
        // The defaults are passed too, because they differ between builds. The last occurrence of
        // an option takes effect.
        let own = parameters.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let alike = DEFAULTS.into_iter().chain(own).filter(|(name, _)| MUST_MATCH.contains(name));
        let alike = alike.map(|(name, value)| format!("--{name}={value}"));
        let options: Vec<String> =
            NO_DURABILITY.map(str::to_owned).into_iter().chain(alike).collect();
        fetcher.initialize(&options, &[]).await?;
        let socket = self.layout.run_dir.join("fetcher.sock");
        let log = self.layout.log_file.with_file_name("clone.log");
        let mut command = fetcher.bare_server_command()?;
        command.args(options).arg("--plugin-load-add=mysql_clone.so");
        let files = [("ca", "ca.pem"), ("cert", "member.pem"), ("key", "member.pem")];
        for (option, file) in files.into_iter().filter(|_| from.unmanaged.is_none()) {
            let file = self.layout.tls_dir.join(file);
            command.arg(format!("--loose-clone-ssl-{option}={}", file.display()));
        }
        let mut server = PrivateServer::start(command, &socket, &log, ("root", "")).await?;
        let session = &mut server.session;
        let donor = quoted(&format!("{}:{}", from.host, from.port));
        let clone = format!(
            "CLONE INSTANCE FROM {}@{}:{} IDENTIFIED BY {} DATA DIRECTORY = {} REQUIRE SSL",
            quoted(&from.account(&self.me)),
            quoted(&from.host),
            from.port,
            quoted(&from.password),
            quoted(&target.display().to_string()),
        );
        session.run([format!("SET GLOBAL clone_valid_donor_list = {donor}")]).await?;
        self.free_space_for_clone()?;
        while let Err(error) = session.run([&clone]).await {
            match error {
                Error::Server { code: REFUSED, message } if message.contains(TOO_MANY) => {
                    sleep(RETRY_INTERVAL).await;
                }
                Error::Server { code: OTHER_SERIES, message } => {
                    return Err(Error::InvalidState(format!(
                        "a clone needs the same release series on both servers; upgrade the older one. The database reported: {message}"
                    )));
                }
                error => return Err(error),
            }
        }
        server.end().await?;
        remove(scratch)?;
        if from.unmanaged.is_some() {
            copy.take_copy(parameters, password).await?;
        }
        let marker = target.join(CLONED);
        std::fs::write(&marker, "").map_err(Error::io("write", &marker))?;
        copy.install_clone(&self.layout.data_dir, system_identifier)
    }
}
