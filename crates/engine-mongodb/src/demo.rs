//! The MongoDB client of `sempre demo`.

use crate::{
    Connection,
    driver::MongoDriver,
    installation::Installation,
    server::{ADMIN, socket},
};
use anyhow::Result;
use async_trait::async_trait;
use bson::doc;
use sempre_engine::demo::{Demo, Login, USER};
use sempre_member::{Config, MemberDir};
use std::{net::SocketAddr, path::PathBuf};
use tokio::net::{TcpStream, UnixStream};

#[async_trait]
impl Demo for MongoDriver {
    fn url(&self, login: &Login, address: SocketAddr) -> String {
        format!("mongodb://{USER}:{}@{address}/{USER}?directConnection=true", login.password)
    }

    fn client(&self) -> PathBuf {
        let own = Installation::in_dir(None).map(|found| found.program.with_file_name("mongosh"));
        own.ok().filter(|path| path.is_file()).unwrap_or_else(|| "mongosh".into())
    }

    async fn create(&self, config: &Config, admin_password: &str, login: &Login) -> Result<()> {
        let mut connection =
            Connection::over(UnixStream::connect(socket(&MemberDir::new(config))).await?);
        connection.log_in("admin", ADMIN, admin_password).await?;
        // The demo is for experiments, such as `rs.stepDown()`.
        let roles = [doc! { "role": "root", "db": "admin" }].to_vec();
        let create = doc! { "createUser": USER, "pwd": &login.password, "roles": roles };
        connection.run(USER, create).await.map(drop)
    }

    async fn connect(&self, login: &Login, address: SocketAddr) -> Result<()> {
        let mut connection = Connection::over(TcpStream::connect(address).await?);
        connection.log_in(USER, USER, &login.password).await
    }
}
