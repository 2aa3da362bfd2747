//! Logs the requests that a listener refuses for lack of a token or a right, but not so many that a
//! stranger could fill the journal.

use std::{
    net::IpAddr,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use lockkeeper_core::text::sanitize_and_truncate_line;
use tokio::time::Instant;
use tracing::warn;

const PERIOD: Duration = Duration::from_secs(60);
const MAX_PER_PERIOD: u64 = 30;

/// The start of the current period, and the refusals in it.
static RECENT: Mutex<Option<(Instant, u64)>> = Mutex::new(None);

/// `machine` is the node id in the client's token, valid or not.
pub(super) fn log_refusal(peer: IpAddr, machine: Option<&str>, path: &str, why: &str) {
    let mut recent = RECENT.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some((_, count)) = recent.take_if(|(start, _)| start.elapsed() >= PERIOD)
        && count > MAX_PER_PERIOD
    {
        warn!("{} more refusals were not logged", count - MAX_PER_PERIOD);
    }
    let (_, count) = recent.get_or_insert_with(|| (Instant::now(), 0));
    *count += 1;
    if *count <= MAX_PER_PERIOD {
        let short = |text| sanitize_and_truncate_line(text, 64);
        warn!(%peer, machine = machine.map(short), path = short(path), "refused a request: {why}");
    }
}
