//! Reads the system clocks. No other module may read them directly.

use std::time::Duration;

use jiff::Timestamp;
use lockkeeper_core::time::MonotonicTime;
use rustix::time::{ClockId, clock_gettime};

/// Returns the wall-clock time, for maintenance windows and for display. It may jump.
#[must_use]
#[allow(clippy::disallowed_methods)] // the only place that may read the wall clock
pub fn wall_clock_now() -> Timestamp {
    Timestamp::now()
}

/// Returns the time since boot, including suspend (`CLOCK_BOOTTIME`), for delays and deadlines. It
/// never jumps, but is not comparable across boots.
#[must_use]
pub fn time_since_boot() -> Duration {
    read_clock(ClockId::Boottime)
}

/// Converts a moment that systemd has recorded on both of its clocks to the time since boot.
/// `monotonic` omits the time in suspend. `wall` includes it, but the clock may have been set since,
/// so it only decides how much of that time came before the moment.
#[must_use]
pub fn time_since_boot_at(monotonic: Duration, wall: Timestamp) -> Duration {
    let now = time_since_boot();
    let suspended = now.saturating_sub(read_clock(ClockId::Monotonic));
    let ago = wall_clock_now().duration_since(wall).try_into().unwrap_or_default();
    now.saturating_sub(ago).clamp(monotonic, monotonic + suspended)
}

fn read_clock(clock: ClockId) -> Duration {
    let time = clock_gettime(clock);
    let secs = u64::try_from(time.tv_sec).unwrap_or(0);
    Duration::new(secs, u32::try_from(time.tv_nsec).unwrap_or(0))
}

/// Returns the time since boot in the type that the state machine uses.
#[must_use]
pub fn monotonic_now() -> MonotonicTime {
    MonotonicTime(u64::try_from(time_since_boot().as_millis()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_boot_clock_agrees_with_the_kernels_uptime() {
        let before = time_since_boot();
        let text = std::fs::read_to_string("/proc/uptime").unwrap();
        let after = time_since_boot();
        let uptime: f64 = text.split(' ').next().unwrap().parse().unwrap();
        // /proc/uptime is truncated to hundredths of a second.
        assert!(before.as_secs_f64() - 0.02 <= uptime && uptime <= after.as_secs_f64() + 0.02);
    }

    #[test]
    fn a_wall_clock_that_was_set_moves_no_moment_beyond_the_time_in_suspend() {
        let moment = Duration::from_secs(1);
        assert_eq!(time_since_boot_at(moment, Timestamp::UNIX_EPOCH), moment);
        let late = time_since_boot_at(moment, Timestamp::MAX);
        assert!(late + read_clock(ClockId::Monotonic) <= time_since_boot() + moment * 2);
    }

    #[test]
    fn the_boot_clock_never_goes_back() {
        let mut last = time_since_boot();
        for _ in 0..1000 {
            let now = time_since_boot();
            assert!(now >= last);
            last = now;
        }
    }
}
