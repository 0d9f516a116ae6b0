//! Schedules by which all links of one host go down and up, each time for less than a lease.

use crate::{
    links::Link,
    topology::{Net, Topology},
};
use anyhow::Result;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// A flapping link is down for this long, then up for this long.
const FLAP: Duration = Duration::from_millis(700);
/// The flaps of a short disturbance.
pub(crate) const FEW: u32 = 4;
/// The flaps of a disturbance that outlasts the TCP keepalive timeouts.
pub(crate) const MANY: u32 = 25;
/// A network is this late if its first ARP request after the outage is lost.
const LATE: Duration = Duration::from_secs(1);
/// The time between two outages with a late network.
const CALM: Duration = Duration::from_secs(4);

/// Takes the links down `flaps` times.
pub(crate) async fn together(topology: &Topology, host: &str, flaps: u32) -> Result<()> {
    // A fixed schedule keeps the time that a change takes from adding up.
    let start = Instant::now();
    for flap in 0..flaps {
        sleep_until(start + FLAP * (2 * flap)).await;
        topology.cut(host)?;
        sleep_until(start + FLAP * (2 * flap + 1)).await;
        topology.restore(host)?;
    }
    Ok(())
}

/// Takes the links down once for each network, and restores that network late.
pub(crate) async fn unevenly(topology: &Topology, host: &str) -> Result<()> {
    for (early, late) in [(Net::B, Net::A), (Net::A, Net::B)] {
        let start = Instant::now();
        topology.cut(host)?;
        for (net, after) in [(early, FLAP), (late, FLAP + LATE)] {
            sleep_until(start + after).await;
            topology.links().set([(host, net, Link::WHOLE)])?;
        }
        sleep(CALM).await;
    }
    Ok(())
}
