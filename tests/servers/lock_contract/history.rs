//! Replays every revision that etcd has stored, and checks the lock's invariants on the result.

use etcd_client::{Client, WatchOptions};
use support::{
    trace::{Admission, Trace, TraceAssumptions, check, format_trace, record_events},
    wait::within,
};

use super::bench::PREFIX;

/// Replays and checks the lock's history, and returns the admissions in order.
///
/// # Panics
/// If the history violates an invariant of the lock.
pub async fn replay_history(client: &mut Client) -> Vec<Admission> {
    let trace = revisions(client).await;
    match check(PREFIX, &trace, TraceAssumptions::default()) {
        Ok(checked) => checked.admissions,
        Err(violation) => panic!("{violation:?}\n{}", format_trace(&trace)),
    }
}

/// Returns all revisions so far of the keys under `PREFIX`.
async fn revisions(client: &mut Client) -> Trace {
    let end = format!("{PREFIX}/end-of-test");
    let last = client.put(end, "", None).await.unwrap().header().unwrap().revision();
    let from_the_start = WatchOptions::new().with_prefix().with_start_revision(1);
    let mut stream = client.watch(PREFIX, Some(from_the_start)).await.unwrap();
    let mut found = Trace::new();
    while found.keys().next_back().is_none_or(|newest| *newest < last) {
        let response = within("history", stream.message()).await.unwrap().expect("history");
        assert!(!response.canceled(), "etcd cancelled the watch, so the history is unavailable");
        record_events(&mut found, response.events());
    }
    found
}
