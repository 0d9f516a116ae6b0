//! The parts of `cargo xtask bench --engine mongodb` that other engines do not have: the targets
//! for stalls, the command rate of routing, and the memory of a member.

use crate::lab::Start;
use anyhow::{Context, Result};
use comfy_table::{Table, presets};
use sempre_lab::{
    cost,
    faults::Fault,
    mongodb::{self, rate, replica_set::Profile},
    report::{self, median},
    rig::{self, Base, Rig},
    runner::Run,
    scope,
    topology::APP,
};
use serde_json::json;
use std::{
    fs,
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};
use tokio::net::TcpStream;

/// The faults that are compared.
pub const FAULTS: [Fault; 4] =
    [Fault::Switchover, Fault::DatabaseKilled, Fault::Hung, Fault::CutOff];
/// The pause before each fault. A secondary avoids a sync source that failed for this long, which
/// would add to the next stall.
pub const REST: Duration = Duration::from_secs(10);

/// The limit for the agent, the guard and the guard's supervisor of an idle member.
const MEMORY_TARGET_MB: f64 = 40.0;
const IDLE_FOR: Duration = Duration::from_secs(10);
/// Enough clients to keep two cores busy.
const CONNECTIONS: usize = 8;
const PING_FOR: Duration = Duration::from_secs(5);
const HAPROXY_PORT: u16 = 5000;
const START_DEADLINE: Duration = Duration::from_secs(60);

/// How many times longer than sempre's the stall of plain MongoDB should be.
fn target_ratio(fault: Fault, profile: Profile) -> f64 {
    match (fault, profile) {
        (Fault::Switchover, _) => 1.0,
        (_, Profile::Default) => 10.0,
        (_, Profile::Tuned) => 1.3,
    }
}

fn verdict(met: bool) -> &'static str {
    if met { "met" } else { "MISSED" }
}

fn new_table(header: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_style(presets::UTF8_FULL_CONDENSED);
    table.set_header(header);
    table
}

/// A table of the median stalls of plain MongoDB in proportion to sempre's, with the targets.
pub fn ratios(runs: &[Run]) -> Table {
    let stall_ms = |make: &str, fault| {
        let these: Vec<Run> = runs.iter().filter(|run| run.make == make).cloned().collect();
        report::median_stall_ms(&these, fault)
    };
    let mut table =
        new_table(&["fault", "sempre ms", "compared with", "ms", "ratio", "target", "verdict"]);
    for fault in FAULTS {
        for profile in [Profile::Default, Profile::Tuned] {
            let stalls = [sempre_lab::sempre::MAKE, profile.make()].map(|m| stall_ms(m, fault));
            let [Some(ours), Some(theirs)] = stalls else { continue };
            let (ratio, target) =
                (theirs as f64 / ours.max(1) as f64, target_ratio(fault, profile));
            table.add_row([
                fault.name().to_owned(),
                ours.to_string(),
                profile.make().to_owned(),
                theirs.to_string(),
                format!("{ratio:.2}"),
                target.to_string(),
                verdict(ratio >= target).to_owned(),
            ]);
        }
    }
    table
}

/// Measures the idle memory and then the command rate of a new sempre cluster, and prints both.
pub fn overhead(sempre: &Start, rounds: usize, as_json: bool) -> Result<()> {
    let (memory, [direct, routed, haproxy]) = scope::run(async {
        let mut rig = sempre.start(false).await?;
        Ok((idle_memory_mb(rig.base()).await?, rates(rig.as_mut(), rounds).await?))
    })?;
    if as_json {
        let rates = json!({"direct": direct, "sempre": routed, "haproxy": haproxy});
        println!("{}", json!({"pings_per_s": rates, "rss_mb": memory.0, "pss_mb": memory.1}));
        return Ok(());
    }
    let mut table = new_table(&["measure", "result", "target", "verdict"]);
    table.add_row(["pings/s, direct", &direct.to_string()]);
    table.add_row(["pings/s, HAProxy", &haproxy.to_string()]);
    table.add_row([
        "pings/s, sempre",
        &routed.to_string(),
        "HAProxy's",
        verdict(routed >= haproxy),
    ]);
    let (limit, met) = (MEMORY_TARGET_MB.to_string(), memory.0 <= MEMORY_TARGET_MB);
    table.add_row(["idle member, RSS MB", &format!("{:.1}", memory.0), &limit, verdict(met)]);
    table.add_row(["idle member, PSS MB", &format!("{:.1}", memory.1)]);
    println!("{table}");
    Ok(())
}

/// The resident and the proportional set size of sempre's processes on the member that needs most.
async fn idle_memory_mb(base: &Base) -> Result<(f64, f64)> {
    let costs = cost::measure(base, IDLE_FOR).await?;
    let of_hosts = base.topology.hosts().iter().map(|host| {
        let these = costs.iter().filter(|cost| cost.host == *host);
        these.fold((0, 0), |sum, cost| (sum.0 + cost.resident_kb, sum.1 + cost.proportional_kb))
    });
    let (resident_kb, proportional_kb) = of_hosts.max().context("the cluster has no members")?;
    Ok((resident_kb as f64 / 1024.0, proportional_kb as f64 / 1024.0))
}

/// The median rates to the primary: directly, through sempre's router and through HAProxy.
async fn rates(rig: &mut dyn Rig, rounds: usize) -> Result<[u64; 3]> {
    let primary = mongodb::address(rig.base(), &rig::wait_whole(rig, START_DEADLINE).await?);
    let addresses =
        [primary, rig.endpoint().address, start_haproxy(rig.base_mut(), primary).await?];
    let mut rates = [Vec::new(), Vec::new(), Vec::new()];
    for _ in 0..rounds {
        for (address, rates) in addresses.into_iter().zip(&mut rates) {
            let rate = rate::pings_per_second(&rig.base().app, address, CONNECTIONS, PING_FOR);
            let rate = rate.await?;
            eprintln!("{address}: {rate} pings/s");
            rates.push(rate);
        }
    }
    Ok(rates.map(median))
}

/// Starts HAProxy in TCP mode on the application host, and returns its address.
async fn start_haproxy(base: &mut Base, server: SocketAddr) -> Result<SocketAddr> {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, HAPROXY_PORT));
    let path = base.root.join("haproxy.cfg");
    let config = format!(
        "defaults\n  mode tcp\n  timeout connect 5s\n  timeout client 10m\n  timeout server 10m\n\
         listen database\n  bind {address}\n  server primary {server}\n"
    );
    fs::write(&path, config)?;
    let mut command = base.topology.command(APP, None, "haproxy");
    base.spawn(APP, "haproxy.log", command.arg("-f").arg(path))?;
    rig::wait_until("HAProxy (package `haproxy`) listens", START_DEADLINE, async || {
        base.app.run(async move { Ok(TcpStream::connect(address).await?) }).await.is_ok()
    })
    .await?;
    Ok(address)
}
