//! Finds and kills processes through `/proc`.
//!
//! Only entries that never block on the target process are read: `stat`, `children`, `cwd` and
//! `exe`. `cmdline` and `maps` take the process's memory lock and would hang with it.

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{collections::HashMap, fs, path::PathBuf};

/// Kills every descendant of this process, parents before their children. Returns how many were
/// found.
///
/// A process that is forked meanwhile is found by the next call, so repeat until no child is left.
/// (The children of a dead process are adopted by the nearest subreaper, which is this process.)
pub(crate) fn kill_descendants() -> usize {
    kill_descendants_of(std::process::id() as i32, || true)
}

/// Like [`kill_descendants`], for a subreaper that is this process or an unreaped child of it. A
/// process of the child is killed only if `is_due` holds after that process was found.
pub(crate) fn kill_descendants_of(root: i32, is_due: impl Fn() -> bool) -> usize {
    let own = std::process::id() as i32;
    let mut found = 0;
    let mut parents = vec![root];
    let mut fallback: Option<HashMap<i32, Vec<i32>>> = None;
    while let Some(parent) = parents.pop() {
        let children = children(parent)
            .unwrap_or_else(|| of_parent(fallback.get_or_insert_with(by_parent), parent));
        for child in children {
            found += 1;
            if parent == own {
                // The pid of a direct child is not reused until it is reaped.
                let _ = kill(Pid::from_raw(child), Signal::SIGKILL);
            } else {
                kill_if(child, |stat| [parent, root, own].contains(&stat.parent) && is_due());
            }
            parents.push(child);
        }
    }
    found
}

/// Kills `pid` if `is_it` accepts it. A pidfd protects against pid reuse during the check.
pub(crate) fn kill_if(pid: i32, is_it: impl FnOnce(&Stat) -> bool) {
    let Some(raw) = rustix::process::Pid::from_raw(pid) else { return };
    match rustix::process::pidfd_open(raw, rustix::process::PidfdFlags::empty()) {
        Ok(handle) => {
            if stat(pid).is_some_and(|s| is_it(&s)) {
                let kill = rustix::process::Signal::KILL;
                let _ = rustix::process::pidfd_send_signal(&handle, kill);
            }
        }
        Err(rustix::io::Errno::SRCH) => {}
        // Kernels before 5.3 lack the call, and a seccomp filter may refuse it.
        Err(_) => {
            if stat(pid).is_some_and(|s| is_it(&s)) {
                let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
            }
        }
    }
}

fn of_parent(by_parent: &HashMap<i32, Vec<i32>>, parent: i32) -> Vec<i32> {
    by_parent.get(&parent).cloned().unwrap_or_default()
}

/// The children of a process, or `None` if the kernel does not list children.
fn children(pid: i32) -> Option<Vec<i32>> {
    let mut all = Vec::new();
    let Ok(threads) = fs::read_dir(format!("/proc/{pid}/task")) else { return Some(all) };
    for thread in threads.flatten() {
        match fs::read_to_string(thread.path().join("children")) {
            Ok(text) => all.extend(text.split_whitespace().filter_map(|w| w.parse::<i32>().ok())),
            // The file is missing: either the thread ended, or the kernel has no such files.
            Err(e) if e.kind() == std::io::ErrorKind::NotFound && thread.path().exists() => {
                return None;
            }
            Err(_) => {}
        }
    }
    Some(all)
}

fn by_parent() -> HashMap<i32, Vec<i32>> {
    let mut map: HashMap<i32, Vec<i32>> = HashMap::new();
    for pid in all_processes() {
        if let Some(stat) = stat(pid) {
            map.entry(stat.parent).or_default().push(pid);
        }
    }
    map
}

/// The ids of all processes.
pub(crate) fn all_processes() -> Vec<i32> {
    let Ok(entries) = fs::read_dir("/proc") else { return Vec::new() };
    entries.flatten().filter_map(|e| e.file_name().to_str()?.parse().ok()).collect()
}

/// The first fields of `/proc/PID/stat`.
pub(crate) struct Stat {
    /// The name of the executable, truncated to 15 bytes.
    pub name: String,
    /// The parent's process id.
    pub parent: i32,
    /// Whether the process is a zombie.
    pub dead: bool,
    /// Whether a signal such as SIGSTOP has stopped the process.
    pub stopped: bool,
}

pub(crate) fn stat(pid: i32) -> Option<Stat> {
    let text = fs::read(format!("/proc/{pid}/stat")).ok()?;
    parse_stat(&String::from_utf8_lossy(&text))
}

fn parse_stat(text: &str) -> Option<Stat> {
    // The name in parentheses may contain any character, including parentheses and spaces.
    let (head, tail) = text.rsplit_once(')')?;
    let name = head.split_once('(')?.1.to_owned();
    let mut words = tail.split_whitespace();
    let state = words.next()?;
    let dead = matches!(state, "Z" | "X" | "x");
    Some(Stat { name, parent: words.next()?.parse().ok()?, dead, stopped: state == "T" })
}

/// The working directory of a process, if it is accessible.
pub(crate) fn cwd(pid: i32) -> Option<PathBuf> {
    fs::read_link(format!("/proc/{pid}/cwd")).ok()
}

/// The file name of a process's executable, if it is accessible.
pub(crate) fn program_name(pid: i32) -> Option<String> {
    let exe = fs::read_link(format!("/proc/{pid}/exe")).ok()?;
    let name = exe.file_name()?.to_str()?;
    // The kernel adds this suffix when an upgrade has replaced the binary.
    Some(name.strip_suffix(" (deleted)").unwrap_or(name).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_parses_names_with_parentheses() {
        let stat = parse_stat("12 (a) R 1) S 7 12 12 0").unwrap();
        assert_eq!((stat.name.as_str(), stat.parent, stat.dead), ("a) R 1", 7, false));
        assert!(parse_stat("12 (x) Z 7").unwrap().dead);
        for bad in ["", "12", "12 (x", "12 (x) S", "12 (x) S y"] {
            assert!(parse_stat(bad).is_none(), "{bad}");
        }
    }
}
