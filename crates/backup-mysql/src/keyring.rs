//! Gives a private server its own copy of MySQL's keyring file.
//!
//! A manifest beside `mysqld` makes every server of an installation use the same keyring. A replay
//! can create a master key there, which the live server would overwrite. The component reads its
//! configuration from the directory of its library, so the private server gets another one.

use sempre_backup_jobs::{Error, Result};
use sempre_fs_util::if_found;
use sempre_mysql::Installation;
use serde_json::{Value, json};
use std::{
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::{OpenOptionsExt, symlink},
    path::{Path, PathBuf},
};

/// The copy, in the restored directory. It stays only if the server has added a key.
pub(crate) const COPY: &str = "restored.keyring";
const CONFIGURATION: &str = "component_keyring_file.cnf";

/// A copy of the keyring. Dropping the value removes it, unless it was changed.
pub(crate) struct Keyring {
    /// The `plugin_dir` with which a server uses the copy.
    pub plugin_dir: PathBuf,
    copy: PathBuf,
    original: Vec<u8>,
}

impl Keyring {
    /// Returns `None` if the installation has no keyring file. An existing copy is used again.
    pub async fn copy(
        installation: &Installation,
        data_dir: &Path,
        work: &Path,
    ) -> Result<Option<Self>> {
        let Some(plugins) = plugin_dir(installation).await? else { return Ok(None) };
        let text = fs::read(plugins.join(CONFIGURATION)).unwrap_or_default();
        let configuration: Value = serde_json::from_slice(&text).unwrap_or_default();
        let Some(path) = configuration["path"].as_str() else { return Ok(None) };
        let original = if_found(fs::read(path)).map_err(Error::io("read the keyring", path))?;
        let original = original.unwrap_or_default();
        let keyring = Self { plugin_dir: work.join("plugin"), copy: data_dir.join(COPY), original };
        keyring.write(&plugins).map_err(Error::io("copy the keyring to", data_dir))?;
        Ok(Some(keyring))
    }

    fn write(&self, plugins: &Path) -> io::Result<()> {
        if !self.copy.exists() {
            File::options()
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(&self.copy)?
                .write_all(&self.original)?;
        }
        fs::create_dir(&self.plugin_dir)?;
        for entry in fs::read_dir(plugins)? {
            let name = entry?.file_name();
            if name != CONFIGURATION {
                symlink(plugins.join(&name), self.plugin_dir.join(&name))?;
            }
        }
        let configuration = json!({"path": self.copy.to_string_lossy(), "read_only": false});
        fs::write(self.plugin_dir.join(CONFIGURATION), configuration.to_string())
    }
}

impl Drop for Keyring {
    fn drop(&mut self) {
        if fs::read(&self.copy).is_ok_and(|now| now == self.original) {
            let _ = fs::remove_file(&self.copy);
        }
    }
}

/// The default `plugin_dir` of an installation that has a manifest.
async fn plugin_dir(installation: &Installation) -> Result<Option<PathBuf>> {
    let name = installation.flavour.server();
    let program = installation.program(name).map_err(Error::engine)?;
    let resolved = program.canonicalize().map_err(Error::io("resolve", &program))?;
    if ![&program, &resolved].iter().any(|path| path.with_extension("my").exists()) {
        return Ok(None);
    }
    let mut help = installation.command(name).map_err(Error::engine)?;
    let output = help.args(["--no-defaults", "--verbose", "--help"]).output().await;
    let output = output.map_err(Error::io("run", &program))?;
    let text = String::from_utf8_lossy(&output.stdout);
    match text.lines().find_map(|line| line.strip_prefix("plugin-dir ")) {
        Some(dir) => Ok(Some(dir.trim().into())),
        None => Err(Error::Refused(format!(
            "`{} --verbose --help` names no plugin directory, so the keyring cannot be copied. Check the installation",
            program.display()
        ))),
    }
}
