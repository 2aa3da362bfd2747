//! Measures the faults of a real file system.

use std::{fs, os::unix::fs::symlink, process::Command};

use lockkeeper_host::{
    disks::{DiskState, measure_disks},
    layout::SystemPathLayout,
};

use super::{archive::run, disk::Disk};

#[test]
fn each_fault_of_a_disk_is_measured() {
    let (dir, _disk) = Disk::new_ext4(16);
    let (mount, sound) = (dir.path().join("root"), DiskState::default());
    fs::create_dir(dir.path().join("proc")).unwrap();
    symlink("/proc/self", dir.path().join("proc/1")).unwrap();
    symlink("/sys", dir.path().join("sys")).unwrap();
    let layout = SystemPathLayout::for_root_dir(
        &dir.path().join("state"),
        dir.path(),
        &dir.path().join("apt.conf"),
    );
    for (script, expected) in [
        (":", sound),
        ("cat /dev/zero > big; sync big", DiskState { is_full: true, ..sound }),
        (
            "rm big; n=0; while true > f$n; do n=$((n + 1)); done; sync .",
            DiskState { lacks_inodes: true, ..sound },
        ),
        ("rm f*; mount -o remount,ro .", DiskState { is_read_only: true, ..sound }),
    ] {
        run(Command::new("sh").args(["-c", script]).current_dir(&mount));
        assert_eq!(measure_disks(&layout)[mount.to_str().unwrap()], expected, "{script}");
    }
    let script = "mount -o remount,rw,errors=continue .; echo test > /sys/fs/ext4/$(basename $(findmnt -no SOURCE .))/trigger_fs_error; sleep 1";
    run(Command::new("sh").args(["-ec", script]).current_dir(&mount));
    assert_eq!(measure_disks(&layout)[mount.to_str().unwrap()].errors, 1);
}
