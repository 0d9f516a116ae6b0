//! The lease clock: time since boot, including time in suspend.
//!
//! `CLOCK_MONOTONIC` stops while a physical or virtual machine is suspended, so a primary that was
//! suspended past its deadline would consider its lease valid. `CLOCK_BOOTTIME` keeps counting.

pub use sempre_model::guard::BootTime;

/// The current time.
pub fn boot_now() -> BootTime {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    let seconds = u64::try_from(now.tv_sec).unwrap_or(0);
    let nanos = u64::try_from(now.tv_nsec).unwrap_or(0);
    BootTime(seconds.saturating_mul(1_000_000_000).saturating_add(nanos))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn boot_time_is_monotonic_and_saturates() {
        let a = boot_now();
        let b = boot_now();
        assert!(b >= a && a.0 > 0);
        assert_eq!(a.since(a.after(Duration::from_secs(1))), Duration::ZERO);
        assert_eq!(BootTime(5).after(Duration::MAX), BootTime(u64::MAX));
    }
}
