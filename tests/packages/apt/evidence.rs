//! Tests how the executor detects that a reboot is needed, and the version ordering and paths that
//! this relies on.

use std::{cmp::Ordering, fs, path::Path, process::Command, time::Duration};

use lockkeeper_core::{
    health::Evidence,
    packages::{deb_version, plan::PlanId},
};
use lockkeeper_executor::reboot::evidence::reboot_evidence;
use lockkeeper_host::layout::SystemPathLayout;

use super::{
    archive::{Archive, Package},
    system::System,
};

#[tokio::test]
async fn the_reboot_flag_or_a_newer_kernel_requires_a_reboot_but_a_plain_update_does_not() {
    let release = rustix::system::uname().release().to_str().unwrap().to_owned();
    let flavour = release.split_once('-').map_or("amd64", |(_, flavour)| flavour).to_owned();
    let name = format!("99.0.0-{flavour}");
    let kernel = Package::new(&format!("linux-image-{name}"), "99.0.0-1")
        .file(&format!("boot/vmlinuz-{name}"), b"kernel");
    let older = format!("1.0.0-{flavour}");
    let other = Package::new(&format!("linux-image-{older}"), "1.0.0-1")
        .file(&format!("boot/vmlinuz-{older}"), b"kernel");
    let archive = Archive::with(&[kernel, other, Package::new("alpha", "1.0")]);
    let system = System::with(&archive, &["alpha"]);
    assert_eq!(reboot_evidence(&system.layout).await, Evidence::No);

    system.apt(&["install", &format!("linux-image-{name}")]);
    let evidence = reboot_evidence(&system.layout).await;
    if release.contains('-') {
        let expected = vec![format!("kernel {name} is installed, {release} runs")];
        assert_eq!(evidence, Evidence::Yes { reasons: expected });
    } else {
        assert!(matches!(evidence, Evidence::Unknown { .. }), "{evidence:?}");
    }

    // A newer kernel does not count if the boot loader will not start it.
    system.apt(&["install", &format!("linux-image-{older}")]);
    let menu = |release: &str| {
        format!(
            "set default=\"0\"\nmenuentry 'Debian' {{\n\tlinux\t/boot/vmlinuz-{release} ro\n}}\n"
        )
    };
    system.write("boot/grub/grub.cfg", &menu(&older));
    assert_eq!(reboot_evidence(&system.layout).await, Evidence::No);
    system.write("boot/grub/grub.cfg", &menu(&name));
    let evidence = reboot_evidence(&system.layout).await;
    let expected = vec![format!("kernel {name} is installed, {release} runs")];
    assert_eq!(evidence, Evidence::Yes { reasons: expected });

    // A container runs its host's kernel.
    system.write("run/systemd/container", "systemd-nspawn");
    assert_eq!(reboot_evidence(&system.layout).await, Evidence::No);
    system.write("run/reboot-required", "");
    system.write("run/reboot-required.pkgs", "libc6\ndbus\nlibc6\n");
    let reasons = ["dbus asks for a reboot", "libc6 asks for a reboot"].map(str::to_owned).to_vec();
    assert_eq!(reboot_evidence(&system.layout).await, Evidence::Yes { reasons });
}

#[tokio::test]
async fn a_removed_kernel_asks_for_no_reboot_and_all_other_requests_stay() {
    let (removed, installed) = ("linux-image-1.0.0-1-lab", "linux-image-1.0.0-2-lab");
    let archive = Archive::with(&[removed, installed].map(|name| Package::new(name, "1")));
    let system = System::with(&archive, &[removed, installed]);
    system.apt(&["remove", removed]);
    system.write("run/systemd/container", "systemd-nspawn");
    system.write("boot/vmlinuz-1.0.0-3-lab", "built here, without a package");
    let running = format!("linux-image-{}", rustix::system::uname().release().to_str().unwrap());
    let asks = |names: &[&str]| Evidence::Yes {
        reasons: names.iter().map(|name| format!("{name} asks for a reboot")).collect(),
    };
    let run = system.root().join("run");
    let request = |names: &[&str]| {
        for file in ["reboot-required", "reboot-required.pkgs"] {
            let _ = fs::remove_file(run.join(file));
        }
        system.write("run/reboot-required", "");
        system.write("run/reboot-required.pkgs", &names.join("\n"));
    };
    for (names, expected) in [
        (&[removed][..], Evidence::No),
        (&[removed, "linux-base"], Evidence::No),
        (&["linux-base"], asks(&["linux-base"])),
        (&[removed, "linux-base", installed], asks(&["linux-base", installed])),
        (&[removed, "linux-base", "unknown"], asks(&["unknown"])),
        (&["linux-image-1.0.0-3-lab"], asks(&["linux-image-1.0.0-3-lab"])),
        (&[&running], asks(&[&running])),
    ] {
        request(names);
        assert_eq!(reboot_evidence(&system.layout).await, expected, "{names:?}");
    }

    // Somebody has touched the flag without giving a name, before or after the kernel came.
    let minute = Duration::from_secs(60);
    let now = fs::metadata(run.join("reboot-required")).unwrap().modified().unwrap();
    for touched in [now - minute, now + minute] {
        request(&[removed]);
        fs::File::open(run.join("reboot-required")).unwrap().set_modified(touched).unwrap();
        let reasons = vec!["/run/reboot-required is there".to_owned()];
        assert_eq!(reboot_evidence(&system.layout).await, Evidence::Yes { reasons });
    }
}

#[test]
fn versions_are_ordered_as_dpkg_orders_them() {
    let versions = [
        "1.0",
        "1.0-1",
        "1.0-1~deb12u1",
        "1.0-1+deb12u1",
        "1:0.9",
        "1.0~rc1-1",
        "1.0+dfsg-1",
        "1.0a",
        "6.1.192-2",
        "6.1.0-9",
        "6.1.0-10",
        "2.36-9+deb12u13",
        "1.0.0.0.1",
        "0:1.0",
        "1.0-0",
        "1.0-01",
    ];
    for a in versions {
        for b in versions {
            let dpkg_agrees = |relation: &str| {
                let compare = ["--compare-versions", a, relation, b];
                Command::new("dpkg").args(compare).status().unwrap().success()
            };
            let order = deb_version::compare_deb_versions(a, b);
            assert_eq!(order == Ordering::Less, dpkg_agrees("lt"), "{a} {b}");
            assert_eq!(order == Ordering::Equal, dpkg_agrees("eq"), "{a} {b}");
        }
    }
}

#[test]
fn the_layout_of_the_running_system_uses_the_standard_paths() {
    let layout = SystemPathLayout::for_running_system(Path::new("/var/lib/lockkeeper-executor"));
    let id = PlanId::parse(&"a".repeat(64)).unwrap();
    assert_eq!(layout.package_lists_dir(), Path::new("/var/lib/lockkeeper-executor/lists"));
    assert_eq!(layout.plan_dir(&id), layout.package_plans_dir().join("a".repeat(64)));
    assert_eq!(layout.path_under_root("/run/reboot-required"), Path::new("/run/reboot-required"));
    assert!(layout.is_running_system());
}
