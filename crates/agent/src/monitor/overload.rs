//! Tells a server that lacks CPU time from one that hangs.
//!
//! A storm of connections can keep every query and login waiting for seconds. A failover would only
//! move the same load to a colder server, and add a crash recovery.

use std::{fs, thread::available_parallelism};

/// A server is overloaded with this many runnable threads for each CPU.
const RUNNABLE_PER_CPU: usize = 4;

/// Whether the threads of the process `pid` and its descendants queue for the CPUs. A server whose
/// main process is stopped is not overloaded, whatever its sessions do.
pub(super) fn is_overloaded(pid: i32) -> bool {
    let needed = RUNNABLE_PER_CPU * available_parallelism().map_or(1, usize::from);
    if matches!(state(&format!("/proc/{pid}")), Some('T' | 't')) {
        return false;
    }
    let (mut open, mut runnable) = (vec![pid], 0);
    while let Some(pid) = open.pop() {
        for thread in fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten() {
            let thread = thread.path().display().to_string();
            runnable += usize::from(state(&thread) == Some('R'));
            if runnable >= needed {
                return true;
            }
            let children = fs::read_to_string(format!("{thread}/children")).unwrap_or_default();
            open.extend(children.split_whitespace().flat_map(str::parse::<i32>));
        }
    }
    false
}

fn state(dir: &str) -> Option<char> {
    let stat = fs::read(format!("{dir}/stat")).ok()?;
    String::from_utf8_lossy(&stat).rsplit_once(") ")?.1.chars().next()
}
