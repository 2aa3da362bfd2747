//! Tests which source a failed installation blames, and that plans leave out all its packages.

use lockkeeper_core::{
    disturbance::{Disturbance, DisturbanceKind},
    packages::{plan::PlanId, version::NamedVersion},
    quarantine::{Quarantine, QuarantineEntry},
};
use lockkeeper_host::clock;
use lockkeeper_packages::quarantine::{explain_failed_installation, store_quarantine};

use super::{
    apply,
    archive::{Archive, Package},
    check, check_and_stage, check_for_plan, roll_back,
    system::System,
    version_changes,
};

/// Does the agent's part after a failed installation, and returns the suspects. The entry names no
/// binary package, as for a machine that has other packages of those sources.
pub fn quarantine_suspects(system: &System, plan: &PlanId, reason: &str) -> Vec<NamedVersion> {
    let suspects = explain_failed_installation(&system.layout, plan).unwrap().0.unwrap();
    let at = clock::wall_clock_now();
    let entries = vec![QuarantineEntry::new(suspects.clone(), None, ("web-1", reason), at)];
    store_quarantine(&system.layout, &Quarantine { entries, ..Quarantine::default() }).unwrap();
    suspects
}

/// The two packages of the source `web`, of which neither depends on the other, and two others.
fn packages(version: &str, web_postinst: &str) -> [Package; 4] {
    [
        Package::new("web-server", version).field("Source", "web").script("postinst", web_postinst),
        Package::new("web-common", version).field("Source", "web"),
        Package::new("plugin", version).field("Depends", &format!("web-server (>= {version})")),
        Package::new("other", version),
    ]
}

#[tokio::test]
async fn failed_script_blames_its_source_whose_packages_are_then_left_out_together() {
    let archive = Archive::with(&packages("1.0", "true"));
    let system = System::with(&archive, &["web-server", "web-common", "plugin", "other"]);
    archive.publish(&packages("1.1", "exit 1"));
    let plan = check_and_stage(&system).await;
    apply(&system, &plan.id).await;
    let suspects = quarantine_suspects(&system, &plan.id, "it failed");
    assert_eq!(suspects, [NamedVersion::new("web", "1.1")]);
    roll_back(&system, &plan.id).await;

    let checked = check(&system.layout).await.unwrap();
    assert_eq!(version_changes(&checked.plan.unwrap()), ["other 1.0 1.1"]);
    let quarantined = checked.kept_back.iter().filter(|kept| kept.why.quarantine.is_some());
    let names: Vec<&str> = quarantined.map(|kept| kept.name.as_str()).collect();
    assert!(names.ends_with(&["web-common", "web-server"]), "{:?}", checked.kept_back);

    archive.publish(&packages("1.2", "true"));
    assert_eq!(check_for_plan(&system).await.packages.len(), 4);
}

#[tokio::test]
async fn a_scripts_words_excuse_nothing_but_a_kill_does() {
    let killed = Disturbance::new(DisturbanceKind::Killed, "web-server");
    for (script, expected) in
        [("echo 'cp: No space left on device'; exit 1", None), ("kill -KILL $$", Some(killed))]
    {
        let archive = Archive::with(&packages("1.0", "true"));
        let system = System::with(&archive, &["web-server"]);
        archive.publish(&packages("1.1", script));
        let plan = check_and_stage(&system).await;
        super::failure_reason(apply(&system, &plan.id).await);
        let found = explain_failed_installation(&system.layout, &plan.id).unwrap();
        assert_eq!(found, (Some(vec![NamedVersion::new("web", "1.1")]), expected));
    }
}
