//! The memory that a server may use.

use std::{fs, path::Path};

/// The memory that is available on the machine and in each enclosing control group.
pub fn available_memory_bytes() -> Option<u64> {
    memory_bytes("MemAvailable:", Some("anon "))
}

/// The memory of the machine, or the lowest limit of an enclosing control group.
pub fn total_memory_bytes() -> Option<u64> {
    memory_bytes("MemTotal:", None)
}

fn memory_bytes(machine_label: &str, used_label: Option<&str>) -> Option<u64> {
    let number = |file: &Path, label: &str| {
        let text = fs::read_to_string(file).ok()?;
        let rest = text.lines().find_map(|line| line.strip_prefix(label))?;
        rest.split_whitespace().next()?.parse::<u64>().ok()
    };
    let machine = number(Path::new("/proc/meminfo"), machine_label)? << 10;
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let own = groups.lines().find_map(|line| line.strip_prefix("0::/")).unwrap_or_default();
    let left = Path::new(own).ancestors().filter_map(|group| {
        let dir = Path::new("/sys/fs/cgroup").join(group);
        let used = used_label
            .and_then(|label| number(&dir.join("memory.stat"), label))
            .unwrap_or_default();
        Some(number(&dir.join("memory.max"), "")?.saturating_sub(used))
    });
    let of_version_1 = number(Path::new("/sys/fs/cgroup/memory/memory.limit_in_bytes"), "");
    left.chain(of_version_1).chain([machine]).min()
}
