//! Layout of the demo cluster: names, directories, addresses and ports.

use crate::terminal::fail::Fail;
use sempre_api::codes;
use sempre_member::Config;
use sempre_model::member::Ports;
use std::{
    fs, io,
    net::{Ipv4Addr, SocketAddr, TcpListener},
    path::{Path, PathBuf},
};

/// Distance between the port ranges of two members.
const STRIDE: u16 = 10;
/// The longest socket file name, relative to a member directory.
const SOCKET: &str = "run/.s.PGSQL.65535.lock";

/// One member.
#[derive(Clone, Debug)]
pub struct DemoMember {
    /// The parsed config.
    pub config: Config,
    /// The path of the config file.
    pub file: PathBuf,
    /// The contents of the config file.
    text: String,
    /// The agent's log file.
    pub log: PathBuf,
}

/// One cluster of the demo.
#[derive(Clone, Copy, Debug)]
pub struct Site<'a> {
    /// The name of the cluster.
    pub name: &'static str,
    /// Its members. The first one creates it.
    pub members: &'a [DemoMember],
}

/// The layout of all members.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The directory that contains all files of the demo.
    pub dir: PathBuf,
    /// The members of all sites, `m1` first.
    pub members: Vec<DemoMember>,
    base_port: u16,
    site_names: &'static [&'static str],
}

impl Plan {
    /// Member i has the addresses 127.0.1.i and 127.0.2.i, which simulate two networks. `route`
    /// holds lines for each member's `[route]` table.
    pub fn new(dir: &Path, base_port: u16, members: u8, route: &[String]) -> Result<Self, Fail> {
        let last = u32::from(base_port) + u32::from(STRIDE) * (u32::from(members) + 1);
        if base_port < 1024 || last > u32::from(u16::MAX) {
            return Err(Fail::usage(
                format!("--base-port {base_port} cannot be used"),
                format!("{members} members need the ports from {base_port} to {last}"),
                "Choose a port from 1024 to 65000.",
            ));
        }
        let members = (1..=members)
            .map(|number| {
                DemoMember::new(dir, base_port + STRIDE * u16::from(number), number, route)
            })
            .collect::<Result<Vec<_>, _>>()?;
        Ok(Self { dir: dir.to_owned(), members, base_port, site_names: &["demo"] })
    }

    /// Divides the members evenly among one or two sites.
    pub fn in_sites(self, count: u8) -> Self {
        if count == 1 { self } else { Self { site_names: &["east", "west"], ..self } }
    }

    /// Makes the last member a witness.
    pub fn make_last_a_witness(&mut self) {
        if let Some(last) = self.members.last_mut() {
            last.config.kind = sempre_model::MemberKind::Witness;
            last.text.insert_str(0, "kind = \"witness\"\n");
        }
    }

    /// The sites. The first one begins as the primary site.
    pub fn sites(&self) -> Vec<Site<'_>> {
        let members = self.members.chunks(self.members.len() / self.site_names.len());
        self.site_names.iter().zip(members).map(|(name, members)| Site { name, members }).collect()
    }

    /// The address of the read-write port.
    pub fn read_write(&self) -> SocketAddr {
        SocketAddr::from((Ipv4Addr::LOCALHOST, self.base_port))
    }

    /// The address of the read-only port.
    pub fn read_only(&self) -> SocketAddr {
        SocketAddr::from((Ipv4Addr::LOCALHOST, self.base_port + 1))
    }

    /// Host and REST port of every member, on every network path.
    pub fn rest_addresses(&self) -> Vec<(String, u16)> {
        let of = |member: &DemoMember| {
            let port = member.config.ports.rest;
            member.config.addresses.iter().map(move |host| (host.clone(), port)).collect::<Vec<_>>()
        };
        self.members.iter().flat_map(of).collect()
    }

    /// Checks that all ports are free. Call it before creating any files.
    pub fn check_ports(&self) -> Result<(), Fail> {
        let mut addresses = vec![self.read_write(), self.read_only()];
        for member in &self.members {
            let Ports { database, read_write, read_only, rest, peer } = member.config.ports;
            for port in [database, read_write, read_only, rest, peer] {
                let hosts = member.config.addresses.iter().filter_map(|host| host.parse().ok());
                addresses.extend(hosts.map(|host: Ipv4Addr| SocketAddr::from((host, port))));
            }
        }
        for address in addresses {
            if let Err(error) = TcpListener::bind(address) {
                let code = match error.kind() {
                    io::ErrorKind::AddrInUse => codes::PORT_IN_USE,
                    _ => codes::CONFIG_FILE,
                };
                let what = format!("the demo cannot listen on {address}");
                return Err(Fail::coded(code, what, error.to_string()).next(format!(
                    "`ss -ltnp` shows which process listens there. Choose other ports with --base-port (now {}).",
                    self.base_port
                )));
            }
        }
        Ok(())
    }

    /// Writes the config files.
    pub fn write(&self) -> Result<(), Fail> {
        for member in &self.members {
            fs::write(&member.file, &member.text).map_err(|error| {
                Fail::caused(format!("cannot write {}", member.file.display()), error)
            })?;
        }
        Ok(())
    }
}

impl DemoMember {
    fn new(dir: &Path, port: u16, number: u8, route: &[String]) -> Result<Self, Fail> {
        let name = format!("m{number}");
        let home = dir.join(&name);
        let socket = home.join(SOCKET);
        if socket.as_os_str().len() > sempre_guard::SOCKET_PATH_MAX {
            return Err(Fail::usage(
                format!("{} cannot be used", dir.display()),
                format!(
                    "the path is too long: the path of a Unix socket in it is limited to {} bytes",
                    sempre_guard::SOCKET_PATH_MAX
                ),
                "Choose a directory with a shorter path.",
            ));
        }
        let mut text = text(&home, port, number);
        Config::parse(&text).map_err(|why| {
            Fail::usage(
                format!("{} cannot be used", dir.display()),
                why,
                "Choose another directory.",
            )
        })?;
        if !route.is_empty() {
            text += &format!("\n[route]\n{}\n", route.join("\n"));
        }
        let config = Config::parse(&text).map_err(|why| {
            let next = "Write NAME=VALUE as in a config file; docs/reference/config-file.md lists the settings of `[route]`.";
            Fail::usage("--route cannot be used", why, next)
        })?;
        let log = dir.join(format!("{name}.log"));
        Ok(Self { config, file: dir.join(format!("{name}.toml")), text, log })
    }
}

/// The config file of a member.
fn text(home: &Path, port: u16, number: u8) -> String {
    let home = toml::Value::String(home.display().to_string());
    format!(
        "name = \"m{number}\"\n\
         dir = {home}\n\
         addresses = [\"127.0.1.{number}\", \"127.0.2.{number}\"]\n\
         \n\
         [ports]\n\
         database = {}\n\
         read_write = {}\n\
         read_only = {}\n\
         rest = {}\n\
         peer = {}\n",
        port,
        port + 1,
        port + 2,
        port + 3,
        port + 4
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_do_not_share_ports() {
        let plan = Plan::new(Path::new("/tmp/x"), 7400, 7, &[]).unwrap();
        let mut ports = vec![plan.read_write().port(), plan.read_only().port()];
        for member in &plan.members {
            let p = member.config.ports;
            ports.extend([p.database, p.read_write, p.read_only, p.rest, p.peer]);
        }
        let count = ports.len();
        ports.sort_unstable();
        ports.dedup();
        assert_eq!(ports.len(), count);
        assert_eq!(plan.members[2].config.addresses, ["127.0.1.3", "127.0.2.3"]);
    }

    #[test]
    fn route_settings_apply_to_every_member() {
        let route = ["prepare_threshold=5", "split=\"read_only\""].map(String::from);
        let plan = Plan::new(Path::new("/tmp/x"), 7400, 2, &route).unwrap();
        for member in &plan.members {
            assert_eq!(member.config.route.prepare_threshold, 5);
            assert_eq!(Config::parse(&member.text).unwrap(), member.config);
        }
    }

    #[test]
    fn invalid_plans_are_rejected() {
        assert!(Plan::new(Path::new("/tmp/x"), 80, 3, &[]).is_err());
        assert!(Plan::new(Path::new("/tmp/x"), 65_500, 3, &[]).is_err());
        assert!(Plan::new(Path::new(&format!("/tmp/{}", "x".repeat(100))), 7400, 3, &[]).is_err());
        assert!(Plan::new(Path::new("/tmp/x"), 7400, 3, &["nothing=1".into()]).is_err());
    }

    #[test]
    fn port_in_use_is_reported() {
        let plan = (0..50).find_map(|i| {
            let plan = Plan::new(Path::new("/tmp/x"), 21_000 + i * 100, 1, &[]).ok()?;
            plan.check_ports().ok().map(|()| plan)
        });
        let plan = plan.unwrap();
        let rest = plan.members[0].config.ports.rest;
        let _taken = TcpListener::bind(("127.0.2.1", rest)).unwrap();
        let error = format!("{:?}", plan.check_ports().unwrap_err());
        assert!(error.contains(&format!("127.0.2.1:{rest}")), "{error}");
    }
}
