//! Virtual IPs in network namespaces. Every host is sampled for a second holder.

use anyhow::{Context, Result, ensure};
use sempre_lab::{
    client::{CONNECT_TIMEOUT, Session, Target},
    engine::Engine,
    links::Link,
    process::{self, Process, Signal},
    rig::{Rig, wait_until, wait_whole},
    scope,
    sempre::{Cluster, Options},
    shell,
    topology::{APP, Net},
    virtual_ip::{ADDRESS, PORT, Sampler, time_to_connect},
};
use serde_json::Value;
use std::{fs, net::IpAddr, time::Duration};

const V6: &str = "fd77::200";
const BOTH: &str = "virtual_ips=10.77.1.200/24,fd77::200/64";
const DEADLINE: Duration = Duration::from_secs(60);
/// The bits of `CAP_NET_ADMIN` and `CAP_NET_RAW`.
const NETWORK_CAPABILITIES: u64 = 0x3000;

/// Members with IPv4 and IPv6 on network a.
struct Lab {
    v4: Sampler,
    v6: Sampler,
    cluster: Cluster,
}

impl Lab {
    async fn start() -> Result<Self> {
        Self::with_members(3, &[]).await
    }

    async fn with_members(members: usize, settings: &[&str]) -> Result<Self> {
        let (engine, binary) = (Engine::Postgresql, crate::common::binary().into());
        let options = Options {
            engine,
            group: false,
            binary,
            members,
            settings: settings.iter().map(|&it| it.into()).collect(),
            disks: false,
            zones: false,
            witness: false,
            tie_breaker: None,
        };
        let cluster = Cluster::start(&options).await?;
        let topology = &cluster.base().topology;
        let (v4, v6) = (Sampler::start(topology, ADDRESS)?, Sampler::start(topology, V6.parse()?)?);
        let lab = Self { v4, v6, cluster };
        for (index, host) in ["h1", "h2", "h3"].into_iter().take(members).chain([APP]).enumerate() {
            lab.ip(host, &format!("addr add fd77::{}/64 dev net-a nodad", index + 1))?;
        }
        Ok(lab)
    }

    fn ip(&self, host: &str, line: &str) -> Result<String> {
        shell::run(self.cluster.base().topology.command(host, None, "ip").args(line.split(' ')))
    }

    fn set(&self, setting: &str) -> Result<String> {
        self.cluster.sempre("h1", &["config", "set", setting])
    }

    fn status(&self, host: &str) -> Value {
        let base = self.cluster.base();
        let mut command = base.topology.command(host, None, base.root.join("sempre"));
        command.arg("--config").arg(base.root.join(format!("{host}.toml")));
        // The exit status depends on the cluster's health.
        let printed = command.args(["status", "--json"]).output().unwrap().stdout;
        serde_json::from_slice(&printed).unwrap_or_default()
    }

    async fn warns(&self, host: &str, text: &str) -> Result<()> {
        let warns = async || self.status(host)["oddities"].to_string().contains(text);
        wait_until(&format!("status warns: {text}"), DEADLINE, warns).await
    }

    /// Waits until `count` members can hold each address and status names the holder.
    async fn settled(&self, count: usize) -> Result<String> {
        wait_until("status shows holders and candidates", DEADLINE, async || {
            let (status, holders) = (self.status("h1"), self.v4.samples().holders);
            let has_all = |i: usize| {
                status["virtual_ips"][i]["candidates"].as_array().is_some_and(|c| c.len() == count)
            };
            let holder = &status["virtual_ips"][0]["holder"];
            has_all(0) && has_all(1) && holders.iter().any(|host| holder == host)
        })
        .await?;
        self.v4.holder(|_| true).await
    }

    async fn session(&self, ip: IpAddr) -> Result<Session> {
        time_to_connect(self.cluster.base(), (ip, PORT).into()).await?;
        let target = Target { address: (ip, PORT).into(), ..self.cluster.endpoint() };
        self.cluster
            .base()
            .app
            .run(async move { target.connect("kept", CONNECT_TIMEOUT).await })
            .await
    }

    /// Waits until both addresses are on an accepted host and answer there.
    async fn served_by(&self, wanted: impl Fn(&str) -> bool) -> Result<()> {
        for (sampler, ip) in [(&self.v4, ADDRESS), (&self.v6, V6.parse()?)] {
            sampler.holder(&wanted).await?;
            time_to_connect(self.cluster.base(), (ip, PORT).into()).await?;
            let samples = sampler.samples();
            ensure!(samples.count > 0 && samples.overlaps == 0, "{ip}: {samples:?}");
        }
        Ok(())
    }

    fn helper(&self, host: &str) -> Result<Process> {
        let mut all = self.cluster.base().topology.processes(host).into_iter();
        all.find(|process| process.arguments.contains("address-helper")).context("no helper")
    }

    /// Checks that the helper has exactly the network capabilities, and that no other process has
    /// any.
    fn check_capabilities(&self, host: &str) -> Result<()> {
        let helper = self.helper(host)?.pid;
        for process in self.cluster.base().topology.processes(host) {
            let Ok(status) = fs::read_to_string(format!("/proc/{}/status", process.pid)) else {
                continue;
            };
            let permitted = if process.pid == helper { NETWORK_CAPABILITIES } else { 0 };
            ensure!(
                status.contains(&format!("CapPrm:\t{permitted:016x}")),
                "{process:?}: {status}"
            );
            ensure!(status.contains("CapAmb:\t0000000000000000") && !status.contains("Uid:\t0\t"));
        }
        Ok(())
    }

    /// Stops the agent, and starts another as `postgres` with these options of `setpriv`.
    async fn restart_unprivileged(&mut self, host: &str, options: &[&str]) -> Result<()> {
        self.stop_agent(host, Signal::TERM).await?;
        let base = self.cluster.base_mut();
        let mut command = base.topology.command(host, None, "setpriv");
        command.args(["--reuid=postgres", "--regid=postgres", "--init-groups"]).args(options);
        command.arg(base.root.join("sempre")).env("HOME", &base.root);
        command.arg("--config").arg(base.root.join(format!("{host}.toml"))).arg("run");
        sempre_test_support::process::in_own_session(&mut command);
        base.spawn(host, &format!("{host}.log"), &mut command).map(drop)
    }

    async fn stop_agent(&self, host: &str, how: Signal) -> Result<()> {
        signal(how, &[self.cluster.agent(host)?.pid])?;
        wait_until("the agent exits", DEADLINE, async || self.cluster.agent(host).is_err()).await
    }
}

fn signal(signal: Signal, pids: &[u32]) -> Result<()> {
    pids.iter().try_for_each(|pid| process::signal(*pid, signal))
}

#[test]
#[ignore = "needs root: makes network namespaces"]
fn virtual_ip_keeps_sessions_in_a_switchover_and_refuses_bad_input() {
    scope::run(async {
        let mut lab = Lab::start().await?;
        lab.ip(APP, "addr add fd77::99/64 dev net-a nodad")?;
        for (value, reason) in [
            ("10.77.1.200", "prefix length"),
            ("10.77.9.200/24", "no address in 10.77.9.0/24"),
            ("10.77.1.200/16", "the host's network is 10.77.1.0/24"),
            ("10.77.1.200/24,10.77.1.200/24", "twice"),
            ("10.77.1.11/24", "an address of its own"),
            ("10.77.1.100/24", "answers for 10.77.1.100"),
            ("fd77::99/64", "answers for fd77::99"),
        ] {
            let error = lab.set(&format!("virtual_ips={value}")).err().context(value)?.to_string();
            let error = error.split_whitespace().collect::<Vec<_>>().join(" ");
            ensure!(error.contains(reason), "{error}");
        }
        ensure!(lab.status("h1")["virtual_ips"] == serde_json::json!([]));

        lab.set(BOTH)?;
        let holder = lab.settled(3).await?;
        lab.served_by(|_| true).await?;
        lab.check_capabilities(&holder)?;
        let sessions = [lab.session(ADDRESS).await?, lab.session(V6.parse()?).await?];
        time_to_connect(lab.cluster.base(), (ADDRESS, PORT + 1).into()).await?;
        let primary = wait_whole(&lab.cluster, DEADLINE).await?;
        lab.cluster.switchover(&primary, None).await?;
        let next = wait_whole(&lab.cluster, DEADLINE).await?;
        ensure!(next != primary && lab.settled(3).await? == holder);
        for mut session in sessions {
            let writes = async move { session.value("select pg_is_in_recovery()").await };
            ensure!(lab.cluster.base().app.run(writes).await?.as_deref() == Some("f"));
        }

        // The router's certificate names the address.
        let (base, login) = (lab.cluster.base(), lab.cluster.endpoint());
        let mut psql = base.topology.command(APP, None, "psql");
        psql.env("PGPASSWORD", &login.password)
            .env("PGSSLROOTCERT", base.root.join("h1/tls/ca.pem"));
        let (user, database) = (&login.user, login.engine.database());
        let uri = format!("postgresql://{user}@{ADDRESS}:{PORT}/{database}?sslmode=verify-full");
        shell::run(psql.args(["-Xc", "select 1", &uri]))?;

        // An address that is deleted by hand returns.
        lab.ip(&holder, "addr del 10.77.1.200/24 dev net-a")?;
        lab.session(ADDRESS).await?;

        lab.set("virtual_ip_follows_primary=on")?;
        lab.served_by(|host| host == next).await?;
        lab.cluster.switchover(&next, Some("h1")).await?;
        lab.served_by(|host| host == "h1").await?;

        // A client that waits for a response learns that the address has gone.
        let mut session = lab.session(ADDRESS).await?;
        let waiting = lab.cluster.base().app.run(async move {
            let response = session.value("select pg_sleep(600)");
            Ok(tokio::time::timeout(DEADLINE, response).await?.is_err())
        });
        let (has_failed, removed) =
            tokio::join!(biased; waiting, async { lab.set("virtual_ips=none") });
        ensure!(removed.and(has_failed)?);
        lab.set(BOTH)?;
        lab.served_by(|host| host == "h1").await?;

        // Ambient capabilities, as systemd gives them, and none at all.
        let ambient = ["--inh-caps=+net_admin,+net_raw", "--ambient-caps=+net_admin,+net_raw"];
        lab.restart_unprivileged("h3", &[]).await?;
        lab.warns("h1", "started without CAP_NET_ADMIN").await?;
        lab.restart_unprivileged("h2", &ambient).await?;
        // The other members may still report the previous agent as a candidate.
        let is_candidate =
            async || lab.status("h2")["virtual_ips"][0]["candidates"].to_string().contains("h2");
        wait_until("the new agent can hold the address", DEADLINE, is_candidate).await?;
        lab.settled(2).await?;
        lab.check_capabilities("h2")?;
        // The address also moves in a paused cluster.
        lab.cluster.sempre("h1", &["pause"])?;
        signal(Signal::KILL, &[lab.helper("h1")?.pid])?;
        lab.served_by(|host| host == "h2").await?;

        lab.set("virtual_ips=none")?;
        let is_gone = async || [&lab.v4, &lab.v6].iter().all(|s| s.samples().holders.is_empty());
        wait_until("the addresses are removed", DEADLINE, is_gone).await
    })
    .unwrap();
}

mod full {
    use super::*;

    /// Makes the bridge answer from its cache that `host` has both addresses.
    fn suppress_arp(lab: &Lab, host: &str) -> Result<()> {
        let link = lab.ip(host, "-brief link show net-a")?;
        let mac = link.split_whitespace().nth(2).context("no hardware address")?;
        lab.ip("sw", &format!("link set dev {host}-a type bridge_slave neigh_suppress on"))?;
        for ip in [ADDRESS, V6.parse()?] {
            lab.ip("sw", &format!("neigh replace {ip} lladdr {mac} dev br-a nud permanent"))?;
        }
        Ok(())
    }

    #[test]
    #[ignore = "needs root: makes network namespaces"]
    fn virtual_ip_ignores_a_switch_that_answers_for_a_lost_host() {
        scope::run(async {
            let lab = Lab::start().await?;
            // A live host behind such a switch keeps its address.
            suppress_arp(&lab, APP)?;
            for net in ["10.77.1.200/24", "fd77::200/64"] {
                let option = if net.contains(':') { " nodad" } else { "" };
                lab.ip(APP, &format!("addr add {net} dev net-a{option}"))?;
                let error = lab.set(&format!("virtual_ips={net}")).err().context(net)?.to_string();
                ensure!(error.contains("answers"), "{error}");
                lab.ip(APP, &format!("addr del {net} dev net-a"))?;
            }
            lab.set(BOTH)?;
            lab.settled(3).await?;
            for sampler in [&lab.v4, &lab.v6] {
                let (holder, topology) =
                    (sampler.holder(|_| true).await?, &lab.cluster.base().topology);
                suppress_arp(&lab, &holder)?;
                topology.cut(&holder)?;
                sampler.holder(|host| host != holder).await?;
                ensure!(sampler.samples().overlaps == 0);
                topology.restore(&holder)?;
                lab.ip(
                    "sw",
                    &format!("link set dev {holder}-a type bridge_slave neigh_suppress off"),
                )?;
            }
            Ok(())
        })
        .unwrap();
    }
}

#[test]
#[ignore = "needs root: makes network namespaces"]
fn virtual_ip_moves_under_faults_and_never_has_two_holders() {
    scope::run(async {
        let mut lab = Lab::start().await?;
        lab.set(BOTH)?;
        for fault in [
            "partition",
            "one network",
            "frozen agent",
            "frozen helper",
            "frozen agent and helper",
            "stopped agent",
            "killed agent",
            "killed helper",
            "host loss",
        ] {
            let holder = lab.settled(3).await?;
            let (agent, helper) = (lab.cluster.agent(&holder)?.pid, lab.helper(&holder)?.pid);
            let topology = &lab.cluster.base().topology;
            let began = std::time::Instant::now();
            match fault {
                "partition" => topology.cut(&holder)?,
                "one network" => topology.links().set([(holder.as_str(), Net::A, Link::CUT)])?,
                "frozen agent" => signal(Signal::STOP, &[agent])?,
                "frozen helper" => signal(Signal::STOP, &[helper])?,
                "frozen agent and helper" => signal(Signal::STOP, &[agent, helper])?,
                "killed agent" => lab.stop_agent(&holder, Signal::KILL).await?,
                "killed helper" => signal(Signal::KILL, &[helper])?,
                "stopped agent" => lab.stop_agent(&holder, Signal::TERM).await?,
                _ => topology.power_off(&holder)?,
            }
            lab.served_by(|host| host != holder).await.context(fault)?;
            eprintln!("{fault}: moved from {holder} in {:.2?}", began.elapsed());
            topology.restore(&holder)?;
            if fault == "killed helper" {
                lab.warns(&holder, "the address helper has exited").await?;
                lab.stop_agent(&holder, Signal::TERM).await?;
            }
            match fault {
                "partition" | "one network" => {}
                _ if fault.starts_with("frozen") => signal(Signal::CONT, &[agent, helper])?,
                _ => lab.cluster.start_agent(&holder).await?,
            }
        }

        // The new holder leaves the address to a host that took it while no member had a majority.
        lab.settled(3).await?;
        let topology = &lab.cluster.base().topology;
        ["h1", "h2", "h3"].into_iter().try_for_each(|host| topology.cut(host))?;
        lab.warns("h1", "no member is known to hold the virtual IP 10.77.1.200/24").await?;
        wait_until("the address is removed", DEADLINE, async || {
            lab.v4.samples().holders.is_empty()
        })
        .await?;
        lab.ip(APP, "addr add 10.77.1.200/24 dev net-a")?;
        topology.links().restore()?;
        lab.warns("h1", "answers for 10.77.1.200").await?;
        ensure!(lab.v4.samples().holders.is_empty());
        lab.ip(APP, "addr del 10.77.1.200/24 dev net-a")?;
        lab.served_by(|_| true).await
    })
    .unwrap();
}

#[test]
#[ignore = "needs root: makes network namespaces"]
fn virtual_ip_keeps_sessions_and_moves_with_a_tie_breaker() {
    scope::run(async {
        let mut lab = Lab::with_members(2, &[]).await?;
        lab.cluster.back_up_to_new_repository().await?;
        lab.cluster.operate(&["tie-breaker", "set", "main"]).await?;
        lab.set(BOTH)?;
        lab.settled(2).await?;
        let holder = lab.v6.holder(|_| true).await?;
        let other = if holder == "h1" { "h2" } else { "h1" };
        let mut session = lab.session(V6.parse()?).await?;
        lab.cluster.base().topology.power_off(other)?;
        let serves = async || {
            lab.status(&holder)["raft"]["voters"] == 1 && lab.status(&holder)["writable"] == true
        };
        wait_until("the holder serves alone", DEADLINE, serves).await?;
        lab.served_by(|host| host == holder).await?;
        let writes = async move { session.value("select pg_is_in_recovery()").await };
        ensure!(lab.cluster.base().app.run(writes).await?.as_deref() == Some("f"));

        lab.cluster.base().topology.restore(other)?;
        lab.cluster.start_host(other).await?;
        let is_paired = async || lab.status(other)["survives"]["any_member"] == true;
        wait_until("the members are paired", DEADLINE, is_paired).await?;
        lab.cluster.base().topology.power_off(&holder)?;
        lab.served_by(|host| host == other).await
    })
    .unwrap();
}

mod smoke {
    use super::*;

    #[test]
    #[ignore = "needs root: makes network namespaces"]
    fn virtual_ip_leaves_a_partitioned_host_and_never_has_two_holders() {
        scope::run(async {
            let lab = Lab::with_members(3, &crate::common::timers::PATIENT).await?;
            lab.set(BOTH)?;
            let holder = lab.settled(3).await?;
            lab.cluster.base().topology.cut(&holder)?;
            lab.served_by(|host| host != holder).await
        })
        .unwrap();
    }
}
