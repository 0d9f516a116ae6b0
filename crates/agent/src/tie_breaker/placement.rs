//! Finds out whether a repository would be lost together with this machine.

use sempre_fs_util::mounts::{self, Mount};
use sempre_model::backup::StoreAt;
use std::{
    fs,
    net::{ToSocketAddrs, UdpSocket},
    path::Path,
};

/// The beginnings of the types of file systems that other machines store.
const SHARED: [&str; 10] =
    ["nfs", "cifs", "smb", "ceph", "fuse.", "lustre", "gfs", "ocfs", "9p", "virtiofs"];

/// Identifies the running kernel. Containers of one machine share it.
pub fn machine_id() -> String {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default()
}

/// Whether this machine stores the repository, or serves it. `advertised` are the member's addresses,
/// which a machine behind NAT does not have. The call blocks.
pub fn is_on_this_machine(at: &StoreAt, advertised: &[String]) -> bool {
    let is_own_address = |host: &str| is_own_address(host, advertised);
    match at {
        StoreAt::Folder(dir) => {
            let mounts = mounts::table().unwrap_or_default();
            is_stored_here(&mounts, &dir.canonicalize().unwrap_or(dir.clone()), advertised)
        }
        StoreAt::S3(bucket) => {
            let url = bucket.endpoint.as_deref().and_then(|it| reqwest::Url::parse(it).ok());
            url.is_some_and(|url| url.host_str().is_some_and(is_own_address))
        }
        StoreAt::Sftp(at) => is_own_address(&at.host),
        StoreAt::Server(at) => at.hosts.iter().any(|host| is_own_address(host)),
        StoreAt::Member(_) => true,
    }
}

/// The route to one of the machine's own addresses has that address as its source. Nothing is sent.
fn is_own_address(host: &str, advertised: &[String]) -> bool {
    let resolve =
        |host: &str| (host.trim_matches(['[', ']']), 9).to_socket_addrs().into_iter().flatten();
    let advertised: Vec<_> = advertised.iter().flat_map(|host| resolve(host)).collect();
    resolve(host).any(|address| {
        if advertised.contains(&address) {
            return true;
        }
        let socket = UdpSocket::bind(if address.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" });
        let source = socket.and_then(|socket| socket.connect(address).and(socket.local_addr()));
        address.ip().is_loopback() || source.is_ok_and(|source| source.ip() == address.ip())
    })
}

fn is_stored_here(mounts: &[Mount], dir: &Path, advertised: &[String]) -> bool {
    let above = mounts.iter().filter(|mount| dir.starts_with(&mount.point));
    above.max_by_key(|mount| mount.point.as_os_str().len()).is_none_or(|mount| {
        let mut servers = mount.options.split(',').filter_map(|it| it.strip_prefix("addr="));
        !SHARED.iter().any(|shared| mount.kind.starts_with(shared))
            || servers.any(|it| is_own_address(it, advertised))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(text: &str) -> Vec<Mount> {
        text.lines().map(|line| Mount::parse(line.trim().as_bytes()).unwrap()).collect()
    }

    #[test]
    fn advertised_address_is_on_this_machine() {
        let mounts = table("2 1 0:40 / /mnt rw - nfs4 nas:/backup rw,addr=192.0.2.1");
        assert!(is_stored_here(&mounts, Path::new("/mnt/db"), &["192.0.2.1".into()]));
    }

    #[test]
    fn only_a_mount_from_another_machine_is_elsewhere() {
        let mounts = table(
            r"1 0 8:1 / / rw - ext4 /dev/vda rw
            2 1 0:39 / /mnt/my\040nas rw - autofs systemd-1 rw
            3 2 0:40 / /mnt/my\040nas rw - nfs4 nas:/backup rw,hard
            4 1 0:41 / /mnt/own rw - nfs4 localhost:/srv rw,addr=127.0.0.1",
        );
        for (dir, is_here) in
            [("/mnt/my nas/db", false), ("/mnt/my nas2", true), ("/mnt/own/db", true)]
        {
            assert_eq!(is_stored_here(&mounts, Path::new(dir), &[]), is_here, "{dir}");
        }
    }
}
