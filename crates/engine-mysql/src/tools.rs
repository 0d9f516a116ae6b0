//! The programs that come with MariaDB and MySQL.

use crate::driver::MysqlDriver;
use sempre_engine::tools::{Endpoint, Query, QueryClient, Tools};
use sempre_mysql::Flavour;
use std::process::Command;

impl Tools for MysqlDriver {
    fn system_user(&self) -> &'static str {
        "mysql"
    }

    fn start_command(&self, data_dir: &str) -> String {
        format!("{} --datadir={data_dir}", self.0.server())
    }

    fn set_environment(&self, command: &mut Command, server: Endpoint<'_>) {
        command.env("MYSQL_HOST", server.host).env("MYSQL_TCP_PORT", server.port.to_string());
    }

    fn query_client(&self) -> Result<&dyn QueryClient, &'static str> {
        Ok(self)
    }
}

impl QueryClient for MysqlDriver {
    fn programs(&self) -> &'static [&'static str] {
        match self.0 {
            Flavour::Mariadb => &["mariadb", "mysql"],
            Flavour::Mysql => &["mysql", "mariadb"],
        }
    }

    fn set_query(&self, client: &mut Command, server: Endpoint<'_>, query: Query<'_>) {
        client.args(["--batch", "--skip-column-names", "--connect-timeout=10", "--protocol=tcp"]);
        client.arg(format!("--host={}", server.host)).arg(format!("--port={}", server.port));
        // The option file of a copy has only the administrator's password.
        let user = query.user.filter(|_| server.admin.is_none());
        client.args(user.map(|name| format!("--user={name}")));
        client.args(query.database.map(|name| format!("--database={name}")));
        client.arg(format!("--execute={}", query.text));
    }
}
