//! Connects the tasks of the virtual IPs with the routers and the address helper.

use crate::virtual_ip::{Leases, OpenPorts, VirtualIps};
use sempre_consensus::Consensus;
use sempre_engine::{AgentSnapshot, Host};
use sempre_fs_util::locked;
use sempre_route::Router;
use sempre_virtual_ip::HelperProcess;
use std::sync::{Arc, Mutex};
use tokio::sync::watch;

pub fn assemble(
    host: &Host,
    consensus: Arc<dyn Consensus>,
    snapshot: &watch::Receiver<Arc<AgentSnapshot>>,
    routers: &Arc<Mutex<Vec<Router>>>,
    helper: HelperProcess,
) -> Arc<VirtualIps> {
    let routers = routers.clone();
    let open_ports: OpenPorts = Box::new(move |address| {
        let mut routers = locked(&routers);
        routers
            .iter_mut()
            .map(|router| router.listen_on_virtual(address).map_err(|error| error.to_string()))
            .collect()
    });
    Arc::new(VirtualIps {
        leases: Leases::new(host.config.name.clone(), consensus, host.peers.clone()),
        helper: helper.connect(),
        hosts: host.config.local_addresses().to_vec(),
        snapshot: snapshot.clone(),
        open_ports: host.config.route.enabled.then_some(open_ports),
        reports: watch::Sender::default(),
        is_leaving: false.into(),
    })
}
