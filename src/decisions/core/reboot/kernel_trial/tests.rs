use super::*;

const BOOT_FAILURE: &str = "it panicked";

/// Returns the facts of boot 2, in which `running` runs and `default` is first in the menu.
fn facts(running: &str, default: &str) -> BootFacts {
    BootFacts {
        boot: "2".to_owned(),
        running: running.to_owned(),
        is_trial_boot: false,
        default: DefaultKernel::First(default.to_owned()),
        pinned: None,
        one_shot: OneShot::None,
        unlisted: BTreeSet::new(),
        obstacle: None,
        boot_failure: BOOT_FAILURE.to_owned(),
    }
}

fn with_obstacle(facts: BootFacts, obstacle: TrialObstacle) -> BootFacts {
    BootFacts { obstacle: Some(obstacle), ..facts }
}

#[expect(clippy::unnecessary_wraps, reason = "the tables hold optional trials")]
fn trial(stage: TrialStage) -> Option<KernelTrial> {
    Some(KernelTrial::new("old", "new").at_stage(stage))
}

fn waiting() -> Option<KernelTrial> {
    trial(TrialStage::Waiting)
}

fn running() -> Option<KernelTrial> {
    trial(TrialStage::Running)
}

fn armed(boot: &str, start: TrialStart) -> Option<KernelTrial> {
    trial(TrialStage::Armed { boot: boot.to_owned(), start })
}

fn failed(reason: &str) -> Option<KernelTrial> {
    let (boot, reason) = ("2".to_owned(), reason.to_owned());
    trial(TrialStage::Failed { boot, reason, is_reported: false })
}

fn reported() -> Option<KernelTrial> {
    failed(BOOT_FAILURE).map(KernelTrial::reported)
}

/// A description, the trial before, the facts, and the trial afterwards.
type Row = (&'static str, Option<KernelTrial>, BootFacts, Option<KernelTrial>);

fn assert_table(step: &TrialStep, rows: impl IntoIterator<Item = Row>) {
    for (case, before, facts, after) in rows {
        assert_eq!(next_trial(before, step, &facts), after, "{case}");
    }
}

#[test]
fn the_running_kernel_is_pinned_before_another_is_unpacked() {
    let stock = || facts("old", "old");
    let luks = TrialObstacle::Passphrase("root".to_owned());
    assert_table(
        &TrialStep::Install("new".to_owned()),
        [
            ("a stock machine", None, stock(), waiting()),
            ("a second attempt", waiting(), facts("old", "new"), waiting()),
            ("a pin without a single start", None, with_obstacle(stock(), luks), waiting()),
            ("a chosen default", None, with_obstacle(stock(), TrialObstacle::ChosenDefault), None),
            ("switched off", None, with_obstacle(stock(), TrialObstacle::SwitchedOff), None),
            ("a failed kernel is still the default", reported(), facts("old", "new"), reported()),
        ],
    );
}

#[test]
fn a_reboot_starts_an_untried_kernel_and_leaves_an_unconfirmed_one() {
    let pending = || facts("old", "new");
    let btrfs = TrialObstacle::GrubCannotWrite("btrfs".to_owned());
    let once = || armed("2", TrialStart::Once);
    assert_table(
        &TrialStep::Reboot,
        [
            ("no new kernel", None, facts("old", "old"), None),
            ("lockkeeper installed it", waiting(), pending(), once()),
            ("somebody else installed it", None, pending(), once()),
            ("a repeated request", once(), pending(), once()),
            ("btrfs", waiting(), with_obstacle(pending(), btrfs), armed("2", TrialStart::Unpinned)),
            ("no entries", waiting(), with_obstacle(pending(), TrialObstacle::NoGrubEntries), None),
            (
                "grub-reboot",
                waiting(),
                BootFacts { one_shot: OneShot::Admin, ..pending() },
                waiting(),
            ),
            ("it has failed before", reported(), pending(), reported()),
            (
                "it runs",
                running(),
                facts("new", "new"),
                failed("the machine was not healthy with it"),
            ),
        ],
    );
}

#[test]
fn a_reboot_lifts_the_pin_if_the_menu_has_become_unreadable() {
    let unknown = BootFacts { default: DefaultKernel::Unknown, ..facts("old", "new") };
    assert_eq!(next_trial(waiting(), &TrialStep::Check, &unknown), waiting());
    assert_eq!(next_trial(waiting(), &TrialStep::Reboot, &unknown), None);
}

#[test]
fn the_running_kernel_shows_how_the_trial_went() {
    let (on_old, on_new) = (|| facts("old", "new"), || facts("new", "new"));
    let once = || armed("1", TrialStart::Once);
    let not_started =
        "the boot loader did not start it; if it never can, set reboot.kernel_trial = false";
    assert_table(
        &TrialStep::Observe,
        [
            ("it booted", once(), on_new(), running()),
            ("it did not boot", once(), on_old(), failed(BOOT_FAILURE)),
            ("it crashed later", running(), on_old(), failed(BOOT_FAILURE)),
            (
                "a person chose the old one",
                armed("1", TrialStart::Unpinned),
                on_old(),
                failed(BOOT_FAILURE),
            ),
            (
                "not started",
                once(),
                BootFacts { one_shot: OneShot::Trial, ..on_old() },
                failed(not_started),
            ),
            ("the reboot was refused", armed("2", TrialStart::Once), on_old(), waiting()),
            ("a power cut before arming", waiting(), on_old(), waiting()),
            (
                "a power cut while arming",
                waiting(),
                BootFacts { is_trial_boot: true, ..on_new() },
                running(),
            ),
            ("a power cut while confirming", trial(TrialStage::Confirmed), on_old(), waiting()),
            ("a person started the new one", waiting(), on_new(), None),
            ("the cycle does not know yet", failed("x"), facts("old", "old"), failed("x")),
        ],
    );
}

#[test]
fn a_pin_stays_only_while_it_keeps_a_kernel_from_starting() {
    let with_default = |default| BootFacts { default, ..facts("old", "new") };
    let unpacked = BootFacts { unlisted: ["new".to_owned()].into(), ..facts("old", "old") };
    let stray = |default| BootFacts { pinned: Some("old".to_owned()), ..facts("old", default) };
    assert_table(
        &TrialStep::Check,
        [
            ("confirmed", running().map(|trial| trial.confirmed("new")), facts("new", "new"), None),
            ("not confirmed", running(), facts("new", "new"), running()),
            ("failed and installed", failed(BOOT_FAILURE), facts("old", "new"), reported()),
            ("failed and removed", failed(BOOT_FAILURE), facts("old", "old"), None),
            ("never installed", waiting(), facts("old", "old"), None),
            ("half installed", waiting(), unpacked, waiting()),
            ("a default was chosen", waiting(), with_default(DefaultKernel::Chosen), None),
            ("an unreadable menu", reported(), with_default(DefaultKernel::Unknown), reported()),
            (
                "switched off",
                waiting(),
                with_obstacle(facts("old", "new"), TrialObstacle::SwitchedOff),
                None,
            ),
            ("a pin without a record", None, stray("new"), waiting()),
            ("a useless pin without a record", None, stray("old"), None),
        ],
    );
}

#[test]
fn a_failed_kernel_is_tried_again_only_if_it_is_allowed() {
    let newer = next_trial(reported(), &TrialStep::Reboot, &facts("old", "newer")).unwrap();
    assert_eq!((newer.pinned_kernel(), newer.one_shot_kernel()), (Some("old"), Some("newer")));

    // The newer kernel fails too, and its removal makes the first one the default again.
    let later = |default| BootFacts { boot: "3".to_owned(), ..facts("old", default) };
    let fallen_back = next_trial(Some(newer), &TrialStep::Check, &later("newer"));
    let again = next_trial(fallen_back, &TrialStep::Reboot, &later("new"));
    assert_eq!(again.as_ref().map(KernelTrial::one_shot_kernel), Some(None));

    assert_eq!(next_trial(again, &TrialStep::Allow, &later("new")), waiting());
    assert_eq!(next_trial(reported(), &TrialStep::Unpin, &later("new")), None);
}

#[test]
fn a_rollback_returns_from_its_kernel_with_one_reboot() {
    let on_new = facts("new", "new");
    let rolled_back = failed("its update was rolled back");
    let step = TrialStep::RollBack { previous: Some("old".to_owned()) };
    for before in [None, running()] {
        assert_eq!(next_trial(before, &step, &on_new), rolled_back);
    }
    assert_eq!(next_trial(None, &TrialStep::RollBack { previous: None }, &on_new), None);

    let trial = rolled_back.unwrap();
    assert!(trial.reboot_reason(&on_new).is_some());
    for running in ["old", "new"] {
        let next_boot = BootFacts { boot: "3".to_owned(), ..facts(running, "new") };
        assert_eq!(trial.reboot_reason(&next_boot), None, "{running}");
    }
}

#[test]
fn a_waiting_kernel_stays_armed_until_a_cycle_begins() {
    let unattended = |trial: Option<KernelTrial>| {
        trial.map(|trial| KernelTrial { is_unattended: true, ..trial })
    };
    let (ahead, earlier) =
        (|| unattended(armed("2", TrialStart::Once)), || unattended(armed("1", TrialStart::Once)));
    let pending = || facts("old", "new");
    assert_table(&TrialStep::Standby, [("it is armed", waiting(), pending(), ahead())]);
    assert_table(
        &TrialStep::Observe,
        [
            ("in the same boot", ahead(), pending(), ahead()),
            ("it has started", earlier(), facts("new", "new"), unattended(running())),
            ("it has crashed", earlier(), pending(), unattended(failed(BOOT_FAILURE))),
        ],
    );
    assert_table(
        &TrialStep::Install("new".to_owned()),
        [("a cycle", ahead(), pending(), waiting())],
    );
    assert_table(
        &TrialStep::Reboot,
        [("its reboot", ahead(), pending(), armed("2", TrialStart::Once))],
    );
}
