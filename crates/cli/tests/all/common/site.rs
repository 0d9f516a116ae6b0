//! A pair of sites, for any engine.

use super::{
    Background, base_port,
    cluster::{Cluster, Spec},
    has_no_warnings, route,
    timers::patient_options,
};
use serde_json::Value;

impl Cluster {
    /// Starts the standby site `west` of this cluster, and waits until it follows.
    pub fn standby_site(&self, specs: Vec<Spec>, policy: &[&str]) -> Cluster {
        let mut standby = Cluster::configure(specs);
        let names: Vec<_> = standby.members.iter().map(|m| m.spec.name.clone()).collect();
        let token = self.site_token();
        let init = ["init", "--cluster", "west", "--standby-of", &token];
        standby.ok_at(&names[0], &[&init[..], &patient_options(policy)].concat());
        standby.run(&names[0]);
        names[1..].iter().for_each(|name| standby.join(name));
        standby.until_following();
        standby
    }

    pub fn site_token(&self) -> String {
        self.ok(&["site", "token"]).trim().to_owned()
    }

    pub fn site_status(&self) -> Option<Value> {
        Some(self.status()?["site"].clone())
    }

    /// Waits until this standby site has no warnings, all members vote, and all databases stream.
    pub fn until_following(&self) -> Value {
        self.until("the standby site follows", |cluster| {
            let status = cluster.current_status()?;
            let members = status["members"].as_array()?;
            let is_ready = status["phase"] == "following"
                && has_no_warnings(&status)
                && members.iter().all(|m| m["state"] == "streaming" || m["role"] == "witness")
                && status["raft"]["voters"].as_u64()? == members.len() as u64;
            is_ready.then_some(status)
        })
    }

    /// Runs a `site` command that must succeed, and returns its JSON result.
    pub fn site(&self, arguments: &[&str]) -> Value {
        serde_json::from_str(&self.ok(&[&["--json", "site"], arguments].concat())).unwrap()
    }

    pub fn names(&self) -> Vec<String> {
        self.members.iter().map(|member| member.spec.name.clone()).collect()
    }

    /// `kill -9` of every process of the site.
    pub fn kill_site(&mut self) {
        let names = self.names();
        self.kill_members(&names.iter().map(String::as_str).collect::<Vec<_>>());
    }

    pub fn run_site(&mut self) {
        self.names().iter().for_each(|name| self.run(name));
    }
}

/// A `sempre route run` on 127.0.0.1 that knows the first member of each site.
pub struct SiteRouter {
    pub port: u16,
    _process: Background,
}

impl SiteRouter {
    pub fn start(sites: &[&Cluster], more: &[&str]) -> Self {
        let members: Vec<_> = sites.iter().map(|site| site.members[0].rest()).collect();
        let port = base_port();
        Self { port, _process: route(&members.join(","), "127.0.0.1", port, more) }
    }
}
