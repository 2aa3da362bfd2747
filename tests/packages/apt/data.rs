//! Tests the updates that convert data, and the rollbacks whose scripts move data aside.

use std::fs;

use lockkeeper_api::executor::{InstallReport, RollbackReport};
use lockkeeper_core::packages::kept_back::KeepBackCode;
use lockkeeper_executor::packages::{
    apply::verify_plan_packages, describe::describe_staged_plan, undo::preview_failed_rollback,
};
use lockkeeper_packages::{ExpectedPlanState, data_steps::Approvals};

use super::{
    apply,
    archive::{Package, run},
    check, check_and_stage,
    exact_rollback::{stage_update, system_with},
    failure_reason, refusal_reason, roll_back,
    system::System,
    version_changes,
};

fn approve_all(system: &System) {
    let waiting = Approvals::load(&system.layout).unwrap().waiting;
    Approvals::update(&system.layout, |approvals| approvals.approve(&waiting)).unwrap();
}

fn redis(version: &str) -> [Package; 2] {
    ["redis-server", "redis-tools"].map(|name| Package::new(name, version).field("Source", "redis"))
}

#[tokio::test]
async fn a_new_series_waits_for_approval_and_then_has_a_plan_of_its_own() {
    let others = |version: &str| {
        [Package::new("etcd", &format!("3.{version}")), Package::new("web", version)]
    };
    let (archive, system) = system_with(&[redis("5:7.0.1"), others("4")].concat());
    archive.publish(&[redis("5:7.0.2"), redis("5:8.0.0"), others("5")].concat());
    let patches = check_and_stage(&system).await;
    assert_eq!(
        version_changes(&patches),
        ["redis-server 5:7.0.1 5:7.0.2", "redis-tools 5:7.0.1 5:7.0.2", "web 4 5"]
    );
    assert_eq!(apply(&system, &patches.id).await, InstallReport::Applied);
    let report = check(&system.layout).await.unwrap();
    let codes: Vec<_> = report.kept_back.iter().map(|kept| &kept.why.code).collect();
    assert_eq!((report.plan, codes), (None, vec![&KeepBackCode::ConvertsData; 3]));
    assert!(report.kept_back[2].why.text.ends_with("`rebootctl allow redis-server`"));

    approve_all(&system);
    archive.publish(&[Package::new("web", "6")]);
    let redis_step = ["redis-server 5:7.0.2 5:8.0.0", "redis-tools 5:7.0.2 5:8.0.0"];
    for (changes, converts) in
        [(&["web 5 6"][..], ""), (&["etcd 3.4 3.5"], "etcd"), (&redis_step, "redis")]
    {
        let plan = check_and_stage(&system).await;
        assert_eq!(version_changes(&plan), changes);
        assert_eq!(plan.converts.iter().map(|step| &*step.product).collect::<String>(), converts);
        assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
    }
    assert_eq!(Approvals::load(&system.layout).unwrap().approved, [""; 0]);
}

#[tokio::test]
async fn a_step_that_was_staged_before_it_was_known_is_refused_and_an_approval_holds_once() {
    let (archive, system) = system_with(&[Package::new("shop", "1")]);
    let new = Package::new("shop", "2").script("preinst", "exit 1");
    let plan = stage_update(&archive, &system, &[new]).await;
    let own = "etc/lockkeeper/data-packages.d/own.toml";
    system.write(own, "[shop]\npackages = [\"shop\"]");
    let error = check(&system.layout).await.unwrap_err().to_string();
    assert!(error.ends_with("own.toml: [shop]: missing field `series`"), "{error}");
    system.write(own, "\u{feff}[shop]\r\npackages = [\"shop\"]\r\nseries = 1\r\n");
    let reason = refusal_reason(apply(&system, &plan.id).await);
    assert!(reason.starts_with("the update of shop from 1 to 2 converts data"), "{reason}");

    assert_eq!(check(&system.layout).await.unwrap().plan, None);
    approve_all(&system);
    failure_reason(apply(&system, &check_and_stage(&system).await.id).await);
    assert_eq!(check(&system.layout).await.unwrap().plan, None);
}

#[tokio::test]
async fn a_rollback_that_moves_data_aside_fails_until_the_data_is_back() {
    let move_aside =
        "[ $1 != upgrade ] || { mv /var/lib/shop /var/lib/shop-$2; mkdir /var/lib/shop; }";
    let (archive, system) = system_with(&[Package::new("app", "1").script("preinst", move_aside)]);
    system.write("var/lib/shop/orders", "rows");
    let plan = stage_update(&archive, &system, &[Package::new("app", "2")]).await;
    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
    let preview = || preview_failed_rollback(&system.layout, &plan.id);
    assert_eq!(preview().await.unwrap().packages[0].from.as_deref(), Some("2"));
    let sentence = "the rollback has moved the data of /var/lib/shop to /var/lib/shop-2";
    let report = roll_back(&system, &plan.id).await;
    assert!(
        matches!(&report, RollbackReport::Failed { reason } if reason.starts_with(sentence)),
        "{report:?}"
    );
    let problems =
        || verify_plan_packages(&system.layout, &plan.id, ExpectedPlanState::InstalledOrRolledBack);
    assert_eq!(problems().await.unwrap(), [sentence]);
    let shown = preview().await.unwrap();
    assert_eq!(shown.packages[0].from.as_deref(), Some("1"));
    assert!(shown.refused.unwrap().starts_with(sentence));
    fs::rename(system.root().join("var/lib/shop-2"), system.root().join("var/lib/shop")).unwrap();
    assert_eq!(problems().await.unwrap(), [""; 0]);
    assert_eq!(preview().await.unwrap().refused, None);
}

#[tokio::test]
async fn a_plan_without_a_warning_can_be_rolled_back() {
    let app = |version| Package::new("app", version);
    let needing_extra = || app("2").field("Depends", "extra");
    let extra = || Package::new("extra", "2");
    for (old, new) in [
        (app("1").field("Recommends", "absent"), vec![app("2")]),
        (app("1").field("Recommends", "extra"), vec![needing_extra(), extra()]),
        (app("1"), vec![needing_extra(), extra().field("Protected", "yes")]),
        (app("1"), vec![needing_extra(), extra().field("Essential", "yes")]),
        (
            app("1"),
            vec![app("2").field("Pre-Depends", "extra"), extra().field("Breaks", "app (<< 1)")],
        ),
        (app("1").field("Conflicts", "extra (<< 1)"), vec![needing_extra().arch("amd64"), extra()]),
    ] {
        let (archive, system) = system_with(&[old]);
        let before = system.versions();
        let plan = stage_update(&archive, &system, &new).await;
        let warnings =
            describe_staged_plan(&system.layout, &plan.id).await.unwrap().without_rollback;
        assert_eq!(warnings, [""; 0], "{plan:?}");
        assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
        assert_eq!(roll_back(&system, &plan.id).await, RollbackReport::Undone, "{plan:?}");
        assert_eq!(system.versions(), before);
    }
}

#[tokio::test]
async fn a_rollback_that_would_be_refused_is_known_while_staging() {
    let (archive, system) = system_with(&[Package::new("a", "1"), Package::new("b", "1")]);
    // Each of the installed versions must be there before the other.
    for (name, other) in [("a", "b (= 1)"), ("b", "a (= 1)")] {
        let deb =
            Package::new(name, "1").field("Pre-Depends", other).build(system.layout.state_dir());
        run(system.dpkg().arg("--install").arg(deb));
    }
    let plan =
        stage_update(&archive, &system, &[Package::new("a", "2"), Package::new("b", "2")]).await;
    let warnings = describe_staged_plan(&system.layout, &plan.id).await.unwrap().without_rollback;
    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
    let report = roll_back(&system, &plan.id).await;
    let RollbackReport::Impossible { reason } = report else { panic!("{report:?} {warnings:?}") };
    assert_eq!(warnings, [format!("this update: {reason}")]);
}
