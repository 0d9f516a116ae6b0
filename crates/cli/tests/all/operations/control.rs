//! The agent keeps control of PostgreSQL under unusual settings and manual changes.

mod catch_up;
mod clients;
mod delayed;
mod logins;
mod logs;
mod member_parameters;
mod physical_slots;
mod replay;
mod settings;
mod shutdown;
mod vacuum;

use crate::common::{
    Background,
    cluster::{Cluster, data},
};
use std::process::Stdio;

/// A cluster whose servers have all started with these settings.
fn start(members: &[&str], settings: &[&str]) -> Cluster {
    Cluster::start(members.iter().map(|name| data(name)).collect(), settings)
}

fn primary(cluster: &Cluster) -> String {
    cluster.until("a primary serves", |c| Some(c.status()?["primary"].as_str()?.to_owned()))
}

fn standbys(cluster: &Cluster) -> Vec<String> {
    let primary = primary(cluster);
    cluster.members.iter().map(|m| m.spec.name.clone()).filter(|name| *name != primary).collect()
}

/// A client that runs in the background until it is dropped.
struct Client(Background);

impl Client {
    fn start(dsn: &str, statements: &str) -> Self {
        let mut psql = crate::common::psql();
        psql.args([dsn, "-c", statements]).stdout(Stdio::null()).stderr(Stdio::null());
        Self(Background(psql.spawn().unwrap()))
    }

    fn has_ended(&mut self) -> bool {
        self.0.0.try_wait().unwrap().is_some()
    }
}
