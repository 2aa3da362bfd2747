//! Tests what a failed machine says while it is being repaired.

use lockkeeper_core::{health::HealthReport, obstacle::Obstacle};

#[test]
fn a_partial_repair_and_a_new_failure_are_told() {
    let (reason, mut known) = ("a is down: no; b is down".into(), None);
    for (failing, expected) in [
        (&["a is down: again", "b is down"][..], None),
        (&["b is down"], Some("b is down")),
        (&["c is down"], Some("c is down")),
        (&[], None),
    ] {
        let failing = failing.iter().map(Into::into).collect();
        let report = HealthReport { failing, ..HealthReport::default() };
        let obstacle = Obstacle::after_check(known.as_ref(), &report, &reason);
        assert_eq!(known.insert(obstacle).now.as_deref(), expected);
    }
}
