//! Initializes a new data directory with `initdb`.

use crate::{
    DataDir, Error, Instance, Result, command, files,
    server::{
        hba,
        roles::{DATABASE, statements},
    },
};
use sempre_model::cluster_state::Secrets;
use std::{path::Path, time::Duration};

/// The time limit for `initdb` and for the single-user server after it, on a slow disk.
const INIT_LIMIT: Duration = Duration::from_secs(300);

const CONFIG_HEAD: &str = "\
# Settings of this member alone; `sempre config edit` has those of the whole cluster.
# All there are: SELECT name, setting, short_desc FROM pg_settings;
";

/// The values that `initdb` writes for the default segment size.
const WAL_SIZES: &str = "\
min_wal_size = 80MB
max_wal_size = 1GB
";

/// Restores PostgreSQL's own default, on which programs that parse the log rely. The default of
/// sempre is that of existing clusters.
const LOG_PREFIX: &str = "log_line_prefix = '%m [%p] '\n";

impl Instance {
    /// Tries options of `initdb` in a temporary directory.
    pub async fn check_initdb(&self, options: &[String]) -> Result<()> {
        self.prepare_dirs()?;
        let work = self.layout.config_dir.join("initdb");
        files::remove_tree(&work)?;
        let made = self.initdb(&work, &[options, &["--no-sync".into()]].concat()).await;
        files::remove_tree(&work).and(made)
    }

    /// Initializes a database cluster with checksums, UTF-8, locale `C.UTF-8` if available,
    /// superuser `postgres` and sempre's two roles. It is built in a staging directory and renamed
    /// into place once it is complete and synced. `options` of `initdb` override the defaults.
    pub async fn init_db(&self, secrets: &Secrets, options: &[String]) -> Result<()> {
        let data_dir = &self.layout.data_dir;
        refuse_root()?;
        match self.inspect() {
            DataDir::Missing | DataDir::Empty => {}
            other => {
                let why = match other {
                    DataDir::Foreign(foreign) => foreign.to_string(),
                    _ => "it already contains a database cluster".to_owned(),
                };
                return Err(self.cannot("initialize a database cluster in", why));
            }
        }
        let work = sempre_fs_util::beside(data_dir, "init");
        command::kill_orphans(&work).await?;
        files::remove_tree(&work)?;
        if let Some(parent) = work.parent() {
            files::private_dir(parent)?;
        }
        let made = self.init_in(&work, secrets, options).await;
        if made.is_err() {
            let _ = files::remove_tree(&work);
        }
        made?;
        // The marker of an earlier, interrupted clone does not apply to the new data.
        files::remove_file(&self.rewind_marker())?;
        put_in_place(&work, data_dir)
    }

    /// Whether [`Self::init_db`] created this data directory and no server has run on it yet.
    pub fn is_new(&self) -> bool {
        let data_dir = &self.layout.data_dir;
        let config = std::fs::read_to_string(data_dir.join("postgresql.conf")).unwrap_or_default();
        config.starts_with(CONFIG_HEAD) && !data_dir.join("postmaster.opts").exists()
    }

    async fn initdb(&self, work: &Path, options: &[String]) -> Result<()> {
        let mut initdb = command::command(&self.installation.program("initdb"));
        initdb.arg("-D").arg(work).args([
            "--username=postgres",
            "--encoding=UTF8",
            "--data-checksums",
            "--auth-local=peer",
            "--auth-host=scram-sha-256",
            "--lc-messages=C",
            "--no-instructions",
            // A promotion copies the current segment, and standbys stream it again from its start.
            // Clients wait for both, a fifth longer with the default 16 MB.
            "--wal-segsize=4",
            locale_argument().await,
        ]);
        initdb.args(options);
        command::run(initdb, "", INIT_LIMIT).await.map(drop)
    }

    async fn init_in(&self, work: &Path, secrets: &Secrets, options: &[String]) -> Result<()> {
        self.initdb(work, options).await?;
        // Single-user mode accepts no connections and reads one statement per line.
        let mut single = command::command(&self.installation.program("postgres"));
        single.arg("--single").arg("-D").arg(work).args(["-c", "exit_on_error=on"]);
        // A statement that fails must not be logged with the verifier in it.
        single.args(["-c", "log_min_error_statement=panic", DATABASE]);
        let input: String = statements(secrets, false).iter().map(|s| format!("{s};\n")).collect();
        command::run(single, &input, INIT_LIMIT).await?;
        files::write_atomically(&work.join("pg_hba.conf"), hba::DEFAULT_CLIENT_LINES)?;
        let config = work.join("postgresql.conf");
        let text = std::fs::read_to_string(&config).map_err(Error::io("read", &config))?;
        let text = CONFIG_HEAD.to_owned() + &without_comments(&text) + WAL_SIZES + LOG_PREFIX;
        files::write_atomically(&config, &text)?;
        files::sync_dir(work)
    }
}

/// Removes the 30 kB of comments that `initdb` writes. Every session rereads the file when the
/// server's role changes, while its client waits.
fn without_comments(text: &str) -> String {
    let mut kept = String::new();
    for line in text.lines() {
        let mut quoted = false;
        let end = line.find(|c| {
            quoted ^= c == '\'';
            c == '#' && !quoted
        });
        let setting = line[..end.unwrap_or(line.len())].trim();
        // `WAL_SIZES` replaces these.
        if !setting.is_empty() && !setting.contains("_wal_size") {
            kept.push_str(setting);
            kept.push('\n');
        }
    }
    kept
}

/// `C.UTF-8` sorts like `C`, but also classifies non-ASCII letters.
async fn locale_argument() -> &'static str {
    let mut locale = tokio::process::Command::new("locale");
    let listed = locale.arg("-a").output().await;
    let listed = listed.map(|o| String::from_utf8_lossy(&o.stdout).into_owned());
    let has = |name: &str| {
        listed.as_ref().is_ok_and(|text| text.lines().any(|l| l.eq_ignore_ascii_case(name)))
    };
    if has("C.UTF-8") || has("C.utf8") { "--locale=C.UTF-8" } else { "--no-locale" }
}

/// Replaces the data directory with a complete staging directory.
pub(crate) fn put_in_place(work: &Path, data_dir: &Path) -> Result<()> {
    let doing = "move the new data to";
    sempre_fs_util::replace(data_dir, work).map_err(Error::io(doing, data_dir))
}

pub(crate) fn refuse_root() -> Result<()> {
    if nix::unistd::geteuid().is_root() { Err(Error::Root) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removing_comments_keeps_the_settings() {
        let text = "# Title\n\n#port = 5432\nmax_connections = 100\t\t# (restart)\n\
                    log_line_prefix = '%m #%p '  # '#' stays\nsearch_path = 'it''s # one'\n";
        let settings =
            "max_connections = 100\nlog_line_prefix = '%m #%p '\nsearch_path = 'it''s # one'\n";
        assert_eq!(without_comments(text), settings);
    }
}
