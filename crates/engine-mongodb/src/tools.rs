//! The programs that come with MongoDB.

use crate::driver::MongoDriver;
use sempre_engine::tools::{Endpoint, QueryClient, Tools};
use sempre_model::host_port;
use std::process::Command;

impl Tools for MongoDriver {
    fn system_user(&self) -> &'static str {
        "mongodb"
    }

    fn start_command(&self, data_dir: &str) -> String {
        format!("mongod --dbpath {data_dir}")
    }

    fn set_environment(&self, command: &mut Command, Endpoint { host, port, .. }: Endpoint<'_>) {
        let address = host_port::join(host, port);
        command.env("MONGODB_URI", format!("mongodb://{address}/?directConnection=true"));
    }

    fn query_client(&self) -> Result<&dyn QueryClient, &'static str> {
        Err("use `wait-port`, or a command that connects to $MONGODB_URI")
    }
}
