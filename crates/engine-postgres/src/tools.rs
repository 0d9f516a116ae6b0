//! The programs that come with PostgreSQL.

use crate::driver::PostgresDriver;
use sempre_engine::tools::{Endpoint, Query, QueryClient, Tools};
use std::{env, process::Command};

impl Tools for PostgresDriver {
    fn system_user(&self) -> &'static str {
        "postgres"
    }

    fn start_command(&self, data_dir: &str) -> String {
        format!("pg_ctl -D {data_dir} start")
    }

    fn set_environment(&self, command: &mut Command, server: Endpoint<'_>) {
        command.env("PGHOST", server.host).env("PGPORT", server.port.to_string());
        for (name, value) in [("PGUSER", server.admin), ("PGDATABASE", Some("postgres"))] {
            command.envs(value.filter(|_| env::var_os(name).is_none()).map(|v| (name, v)));
        }
    }

    fn query_client(&self) -> Result<&dyn QueryClient, &'static str> {
        Ok(self)
    }
}

impl QueryClient for PostgresDriver {
    fn programs(&self) -> &'static [&'static str] {
        &["psql"]
    }

    fn set_query(&self, client: &mut Command, _: Endpoint<'_>, query: Query<'_>) {
        client.args(["-XAtqw", "-F\t", "-Pnull=NULL"]).arg(format!("--command={}", query.text));
        client.envs(query.database.map(|name| ("PGDATABASE", name)));
        client.envs(query.user.map(|name| ("PGUSER", name))).env("PGCONNECT_TIMEOUT", "10");
    }
}
