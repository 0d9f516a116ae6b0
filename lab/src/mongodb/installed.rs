//! Finds the installed MongoDB server and its client drivers.

use crate::shell;
use anyhow::{Context, Result, ensure};
use std::{env, path::PathBuf, process::Command};

/// Where `scripts/mongodb.sh` puts the default version.
const SERVER: &str = "/var/tmp/sempre-mongodb-8.0/bin";
/// Where `scripts/drivers.sh` puts the drivers, unless `SEMPRE_DRIVERS` is set.
const DRIVERS: &str = "/var/tmp/sempre-drivers";

fn named(variable: &str) -> Option<PathBuf> {
    env::var_os(variable).filter(|value| !value.is_empty()).map(PathBuf::from)
}

fn drivers() -> PathBuf {
    named("SEMPRE_DRIVERS").unwrap_or_else(|| DRIVERS.into())
}

/// The directory of `mongod`: `SEMPRE_MONGODB_BIN`, or else that of `scripts/mongodb.sh`.
pub fn bin() -> Result<PathBuf> {
    let found = named("SEMPRE_MONGODB_BIN").unwrap_or_else(|| SERVER.into());
    ensure!(
        found.join("mongod").is_file(),
        "there is no mongod in {}; `scripts/mongodb.sh` installs MongoDB",
        found.display()
    );
    Ok(found)
}

/// A Python that has PyMongo: `SEMPRE_PYMONGO_PYTHON`, or else that of `scripts/drivers.sh`.
pub fn python() -> Result<PathBuf> {
    let found = named("SEMPRE_PYMONGO_PYTHON").unwrap_or_else(|| drivers().join("bin/python"));
    shell::run(Command::new(&found).args(["-c", "import pymongo"]))
        .context("PyMongo is not available; `scripts/drivers.sh` installs it")?;
    Ok(found)
}

/// The directory whose `node_modules` has the Node.js driver and mongosh: `SEMPRE_MONGODB_NODE`, or
/// else that of `scripts/drivers.sh`.
pub fn node() -> Option<PathBuf> {
    let found = named("SEMPRE_MONGODB_NODE").unwrap_or_else(drivers);
    let has = |name| found.join("node_modules").join(name).exists();
    (has("mongodb") && has(".bin/mongosh")).then_some(found)
}
