//! The time and boot id types of the core. The core never reads a clock: callers pass in the
//! current time.

use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// Milliseconds on this boot's monotonic clock (`CLOCK_BOOTTIME`); meaningless in another boot.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
)]
pub struct MonotonicTime(pub u64);

impl MonotonicTime {
    /// Returns the instant that is `delay` later, saturating on overflow.
    #[must_use]
    pub fn plus(self, delay: Duration) -> Self {
        Self(self.0.saturating_add(duration_to_millis(delay)))
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is actually later.
    #[must_use]
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

fn duration_to_millis(delay: Duration) -> u64 {
    u64::try_from(delay.as_millis()).unwrap_or(u64::MAX)
}

/// One instant, read from both the wall clock and the monotonic clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Now {
    /// The wall clock time, used for maintenance windows and for display.
    pub wall: Timestamp,
    /// The monotonic time, used for delays and deadlines.
    pub mono: MonotonicTime,
}

/// The kernel's boot id (`/proc/sys/kernel/random/boot_id`), followed by `+N` after N soft-reboots.
/// A change in this value is the only accepted proof of a reboot.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct BootId(pub String);

impl BootId {
    /// Returns whether both ids belong to the same kernel boot, so that at most soft-reboots
    /// separate them.
    #[must_use]
    pub fn is_same_kernel_boot(&self, other: &Self) -> bool {
        self.kernel_boot_id() == other.kernel_boot_id()
    }

    fn kernel_boot_id(&self) -> &str {
        self.0.split_once('+').map_or(&self.0, |(kernel, _)| kernel)
    }
}

/// Returns the exponential back-off delay after `tries` failures: 1, 2, 4 … up to 60 seconds.
#[must_use]
pub fn exponential_backoff_delay(tries: u32) -> Duration {
    Duration::from_secs(1_u64.checked_shl(tries.saturating_sub(1)).unwrap_or(60).clamp(1, 60))
}
