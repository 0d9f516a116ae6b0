//! Test helpers for the rotation of secrets.

use super::cluster::Cluster;
use sempre_model::cluster_state::Secrets;
use std::fs;

/// The content of a file in a member's directory.
pub fn read(cluster: &Cluster, member: &str, file: &str) -> String {
    fs::read_to_string(cluster.member(member).dir.join(file)).unwrap()
}

/// The secrets in the cluster state of a member. Its agent is restarted to read them.
pub fn secrets(cluster: &mut Cluster, member: &str) -> Secrets {
    cluster.kill_agent(member);
    let stored = sempre_consensus::inspect(&cluster.member(member).dir.join("record")).unwrap();
    cluster.run(member);
    cluster.until("the agent is back", |cluster| cluster.status_at(member));
    cluster.until_healthy();
    stored.record.cluster.unwrap().secrets
}

/// Whether a member accepts this REST token.
pub fn accepts(cluster: &Cluster, member: &str, token: &str) -> bool {
    let client = sempre_api::Client::new([cluster.member(member).rest()], Some(token.into()));
    let (client, address) = (client.unwrap(), cluster.member(member).rest());
    match tokio::runtime::Runtime::new().unwrap().block_on(client.clients_at(&address)) {
        Ok(_) => true,
        Err(error) if error.code() == sempre_api::codes::UNAUTHORISED => false,
        Err(error) => panic!("{error}"),
    }
}
