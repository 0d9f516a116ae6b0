//! Gives the network capabilities to the helper, and takes them from all other processes.

use nix::unistd::{Gid, Uid, setgroups, setresgid, setresuid};
use rustix::thread::{
    CapabilitySet, CapabilitySets, capabilities, set_capabilities, set_keep_capabilities,
    set_no_new_privs,
};
use std::io;

const NETWORK: CapabilitySet = CapabilitySet::NET_ADMIN.union(CapabilitySet::NET_RAW);

/// Whether a program that this process executes has both capabilities.
pub(crate) fn are_inherited() -> bool {
    capabilities(None).is_ok_and(|sets| {
        sets.permitted.contains(NETWORK)
            && (Uid::effective().is_root() || sets.inheritable.contains(NETWORK))
    })
}

/// Drops `CAP_NET_ADMIN` and `CAP_NET_RAW`. The kernel also removes them from the ambient set.
/// Call it while the process has one thread.
pub fn drop_network_capabilities() -> io::Result<()> {
    let mut sets = capabilities(None)?;
    for set in [&mut sets.effective, &mut sets.permitted, &mut sets.inheritable] {
        set.remove(NETWORK);
    }
    Ok(set_capabilities(None, sets)?)
}

/// Gives up root and every other capability.
pub(crate) fn keep_only_network(user: Uid, group: Gid) -> io::Result<()> {
    if Uid::effective().is_root() {
        set_keep_capabilities(true)?;
        setgroups(&[])?;
        setresgid(group, group, group)?;
        setresuid(user, user, user)?;
    }
    let inheritable = CapabilitySet::empty();
    set_capabilities(None, CapabilitySets { effective: NETWORK, permitted: NETWORK, inheritable })?;
    Ok(set_no_new_privs(true)?)
}
