//! The PostgreSQL client of `sempre demo`.

use crate::driver::PostgresDriver;
use anyhow::Result;
use async_trait::async_trait;
use sempre_engine::demo::{Demo, Login, READER, USER};
use sempre_member::{Config, MemberDir};
use sempre_postgres::Installation;
use std::{net::SocketAddr, path::PathBuf};
use tokio_postgres::NoTls;

#[async_trait]
impl Demo for PostgresDriver {
    /// Only clients of this machine may log in, with a password.
    fn hba(&self) -> Option<Vec<String>> {
        let lines = [
            "local all postgres peer",
            "local all all scram-sha-256",
            "host all all 127.0.0.0/8 scram-sha-256",
            "host replication all 127.0.0.0/8 scram-sha-256",
        ];
        Some(lines.map(String::from).into())
    }

    fn url(&self, login: &Login, address: SocketAddr) -> String {
        format!("postgresql://{USER}:{}@{address}/{USER}", login.password)
    }

    fn client(&self) -> PathBuf {
        let own = Installation::find(None, None).map(|found| found.bin_dir.join("psql"));
        own.ok().filter(|path| path.is_file()).unwrap_or_else(|| "psql".into())
    }

    async fn create(&self, config: &Config, admin_password: &str, login: &Login) -> Result<()> {
        let (client, connection) = tokio_postgres::Config::new()
            .host_path(MemberDir::new(config).run())
            .port(config.ports.database)
            .user("sempre")
            .password(admin_password)
            .dbname("postgres")
            .connect(NoTls)
            .await?;
        let connection = tokio::spawn(connection);
        for statement in [
            format!("CREATE ROLE {USER} LOGIN PASSWORD '{}'", login.password),
            // The user can then see replication and the other sessions.
            format!("GRANT pg_monitor TO {USER}"),
            format!("CREATE ROLE {READER} LOGIN PASSWORD '{}'", login.reader_password),
            format!("GRANT SELECT ON pg_catalog.pg_authid TO {READER}"),
            format!("CREATE DATABASE {USER} OWNER {USER}"),
        ] {
            client.batch_execute(&statement).await?;
        }
        drop(client);
        let _ = connection.await;
        Ok(())
    }

    async fn connect(&self, login: &Login, address: SocketAddr) -> Result<()> {
        let _connection = tokio_postgres::connect(&self.url(login, address), NoTls).await?;
        Ok(())
    }
}
