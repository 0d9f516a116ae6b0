//! Applies the phases of a rotation to a server. The audit of the primary sets the password.

use crate::{
    Server,
    server::{ADMIN, PASSWORD_FILE},
    settings::TLS_MODE,
};
use anyhow::{Context, Result};
use bson::doc;
use sempre_member::member_dir::write_file;
use sempre_model::{ClusterState, rotation::Secret};

pub async fn apply(server: &Server, record: &ClusterState) -> Result<()> {
    if record.rotations.is_switching(Secret::AdminPassword) {
        let password = server.secrets()?.admin;
        // An arbiter has no users.
        if server.has_database() {
            let login = server.connect().await?.log_in("admin", ADMIN, &password).await;
            login.context("its database does not have the new password yet")?;
        }
        write_file(&server.file(PASSWORD_FILE), password.as_bytes())?;
    }
    if record.rotations.phase_of(Secret::Ca).is_some() {
        server.write_certificate()?;
        if server.running_settings().get(TLS_MODE).is_some_and(|mode| mode != "disabled") {
            server.session().await?.admin(doc! { "rotateCertificates": 1 }).await?;
        }
    }
    Ok(())
}
