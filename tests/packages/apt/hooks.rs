//! Tests transactions with hooks that commonly run around dpkg: etckeeper, remounting a read-only
//! `/usr`, and DKMS module builds for a new kernel.

use std::{fs, os::unix::fs::PermissionsExt, path::PathBuf, process::Command};

use lockkeeper_api::executor::{InstallReport, RollbackReport};
use lockkeeper_packages::plans::{self, TransactionDirection};

use super::{
    apply,
    archive::{Archive, Package, run},
    check, check_and_stage, failure_reason,
    interruptions::{apply_and_kill_dpkg, package_with_many_files},
    quarantine::quarantine_suspects,
    refusal_reason, roll_back,
    system::System,
    version_changes,
};

fn set_dpkg_hooks(system: &System, before: &str, after: &str) {
    let text =
        format!("DPkg::Pre-Invoke {{ {before:?}; }};\nDPkg::Post-Invoke {{ {after:?}; }};\n");
    system.write("etc/apt/apt.conf.d/90hooks", &text);
}

/// Imitates etckeeper with `AVOID_COMMIT_BEFORE_INSTALL=1`, including its messages. It aborts apt
/// while `/etc` has uncommitted changes, and commits dpkg's changes afterwards.
struct FakeEtckeeper<'s> {
    system: &'s System,
}

impl<'s> FakeEtckeeper<'s> {
    fn install(system: &'s System) -> Self {
        let root = system.root();
        let program = root.join("usr/bin/etckeeper");
        let list = format!("cd {}/etc && find . -type f -exec cat {{}} +", root.display());
        let kept = root.join("var/lib/kept");
        let text = format!(
            "#!/bin/sh\nset -e\ncase $1 in\n\
             unclean) ! ({list}) | cmp -s - {kept};;\n\
             commit) ({list}) > {kept};;\n\
             post-install) exec $0 commit;;\n\
             pre-install) if $0 unclean; then\n\
             echo >&2\n\
             echo '** etckeeper detected uncommitted changes in /etc prior to apt run' >&2\n\
             echo '** Aborting apt run. Manually commit and restart.' >&2\n\
             echo >&2\nexit 1\nfi;;\nesac\n",
            kept = kept.display()
        );
        system.write("usr/bin/etckeeper", &text);
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
        let call = |verb: &str| {
            let program = program.display();
            format!("if [ -x {program} ]; then {program} {verb}; fi")
        };
        set_dpkg_hooks(system, &call("pre-install"), &call("post-install"));
        let keeper = Self { system };
        keeper.run("commit");
        keeper
    }

    fn run(&self, verb: &str) -> bool {
        let mut call = Command::new(self.system.root().join("usr/bin/etckeeper"));
        call.arg(verb).status().unwrap().success()
    }

    fn assert_clean(&self, when: &str) {
        assert!(!self.run("unclean"), "/etc has uncommitted changes {when}");
    }
}

fn package_with_conffile(name: &str, version: &str) -> Package {
    Package::new(name, version).conffile(&format!("etc/{name}"), version)
}

#[tokio::test]
async fn etckeeper_errors_are_quoted_and_etc_is_left_without_uncommitted_changes() {
    let bad = package_with_conffile("bad", "1.1").script("postinst", "exit 1");
    let archive =
        Archive::with(&[package_with_conffile("bad", "1.0"), package_with_many_files("1.0")]);
    let system = System::with(&archive, &["bad", "many"]);
    let keeper = FakeEtckeeper::install(&system);
    archive.publish(&[bad, package_with_many_files("1.1")]);
    let plan = check_and_stage(&system).await;
    keeper.assert_clean("after staging");

    system.write("etc/motd", "changed\n");
    let reason = refusal_reason(apply(&system, &plan.id).await);
    assert!(reason.contains("etckeeper detected uncommitted changes in /etc prior to"), "{reason}");
    assert!(reason.contains("Manually commit and restart"), "{reason}");
    plans::clear_transaction_outcome(&system.layout, &plan.id, TransactionDirection::Apply)
        .unwrap();

    // dpkg is killed midway, so apt runs twice. Then a postinst fails, and the plan is rolled back.
    keeper.run("commit");
    let report = apply_and_kill_dpkg(&system, &plan.id).await;
    let reason = failure_reason(report);
    assert!(reason.starts_with("bad 1.1 is half-configured"), "{reason}");
    assert_eq!(system.version("many"), "ii 1.1");
    keeper.assert_clean("after an interrupted transaction");
    assert_eq!(roll_back(&system, &plan.id).await, RollbackReport::Undone);
    assert_eq!((system.read("etc/bad"), system.version("many")), ("1.0".into(), "ii 1.0".into()));
    keeper.assert_clean("after the rollback");
}

#[tokio::test]
async fn scripts_and_hooks_can_print_and_failures_quote_their_output() {
    let archive = Archive::with(&[Package::new("loud", "1.0")]);
    let system = System::with(&archive, &["loud"]);
    set_dpkg_hooks(&system, "echo before", "echo after");
    archive.publish(&[Package::new("loud", "1.1").script("preinst", "echo migrating || exit 1")]);
    assert_eq!(apply(&system, &check_and_stage(&system).await.id).await, InstallReport::Applied);

    archive.publish(&[Package::new("loud", "1.2").script("preinst", "echo no licence; exit 1")]);
    let report = format!("{:?}", apply(&system, &check_and_stage(&system).await.id).await);
    assert!(report.contains("exit status 1: “no licence”"), "{report}");
}

/// Mounts the test system's `/usr` read-only, with apt hooks that make it writable while dpkg runs.
struct ReadOnlyUsr(PathBuf);

impl ReadOnlyUsr {
    fn mount(system: &System) -> Self {
        let usr = system.root().join("usr");
        run(Command::new("mount").arg("--bind").arg(&usr).arg(&usr));
        let remount = |mode: &str| format!("mount -o remount,bind,{mode} {}", usr.display());
        set_dpkg_hooks(system, &remount("rw"), &remount("ro"));
        run(Command::new("sh").args(["-c", &remount("ro")]));
        Self(usr)
    }

    fn assert_read_only(&self, when: &str) {
        assert!(fs::write(self.0.join("try"), "").is_err(), "/usr was left writable {when}");
    }
}

impl Drop for ReadOnlyUsr {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

#[tokio::test]
async fn hooks_remount_a_read_only_usr_for_install_repair_and_rollback() {
    let app = |version: &str| Package::new("app", version);
    let archive = Archive::with(&[app("1.0"), package_with_many_files("1.0")]);
    let system = System::with(&archive, &["app", "many"]);
    let usr = ReadOnlyUsr::mount(&system);

    archive.publish(&[app("1.1")]);
    let plan = check_and_stage(&system).await;
    assert_eq!(apply(&system, &plan.id).await, InstallReport::Applied);
    usr.assert_read_only("after a successful update");

    // dpkg is killed, the interrupted package is repaired, and then a postinst fails.
    archive.publish(&[app("1.2").script("postinst", "exit 1"), package_with_many_files("1.1")]);
    let plan = check_and_stage(&system).await;
    let report = apply_and_kill_dpkg(&system, &plan.id).await;
    failure_reason(report);
    assert_eq!((system.version("app"), system.version("many")), ("iF 1.2".into(), "ii 1.1".into()));
    usr.assert_read_only("after an interrupted transaction");
    assert_eq!(roll_back(&system, &plan.id).await, RollbackReport::Undone);
    assert_eq!((system.version("app"), system.version("many")), ("ii 1.1".into(), "ii 1.0".into()));
    usr.assert_read_only("after the rollback");
}

/// A kernel hook with the output and exit status of DKMS when a module fails to build.
const FAILING_DKMS_HOOK: &str = "#!/bin/sh
echo 'Error! Bad return status for module build on kernel: 99-lab (x86_64)' >&2
echo 'Consult /var/lib/dkms/wl/6.30/build/make.log for more information.' >&2
echo 'dkms autoinstall on 99-lab/x86_64 failed for wl(10)' >&2
exit 11
";

#[tokio::test]
async fn a_dkms_failure_keeps_back_only_the_kernel_and_quotes_the_hook() {
    let app = |version: &str| Package::new("app", version);
    let meta = |version: &str| Package::new("linux-image-lab", version);
    let archive = Archive::with(&[app("1.0"), meta("98")]);
    let system = System::with(&archive, &["app", "linux-image-lab"]);
    system.write("etc/kernel/postinst.d/dkms", FAILING_DKMS_HOOK);
    let program = run(Command::new("sh").args(["-c", "readlink -f $(command -v run-parts)"]));
    fs::copy(program.trim(), system.root().join("bin/run-parts")).unwrap();
    let dkms = system.root().join("etc/kernel/postinst.d/dkms");
    fs::set_permissions(dkms, fs::Permissions::from_mode(0o755)).unwrap();
    // Debian's kernel packages run their hooks like this.
    let postinst = "run-parts --report --exit-on-error --arg=99-lab /etc/kernel/postinst.d";
    archive.publish(&[
        app("1.1"),
        meta("99").field("Depends", "linux-image-99-lab"),
        Package::new("linux-image-99-lab", "99-1").script("postinst", postinst),
    ]);
    let plan = check_and_stage(&system).await;
    let reason = failure_reason(apply(&system, &plan.id).await);
    for expected in ["/etc/kernel/postinst.d/dkms exited with return code 11", "failed for wl(10)"]
    {
        assert!(reason.contains(expected), "{reason}");
    }
    quarantine_suspects(&system, &plan.id, &reason);
    assert_eq!(roll_back(&system, &plan.id).await, RollbackReport::Undone);

    let report = check(&system.layout).await.unwrap();
    assert_eq!(report.plan.as_ref().map_or_default(version_changes), ["app 1.0 1.1"]);
    let kept: Vec<_> = report.kept_back.iter().map(|k| (&*k.name, k.why.code.as_str())).collect();
    assert_eq!(kept, [("linux-image-99-lab", "quarantined"), ("linux-image-lab", "needs")]);
    let why = &report.kept_back[0].why.text;
    assert!(why.contains("dkms exited with return code 11"), "{why}");
}
