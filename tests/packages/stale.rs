//! Tests the scan for processes that use deleted or replaced files. Real programs and libraries are
//! replaced as dpkg does it, by renaming the new file over the old one.
#![allow(clippy::disallowed_methods)] // tests start the programs they test
#![allow(clippy::unwrap_used)] // helper functions also fail by panicking

use std::{
    fs,
    io::{BufRead, BufReader},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use lockkeeper_core::reboot::stale::StaleProcess;
use lockkeeper_stale::scan_for_stale_processes;
use tempfile::TempDir;

const LIBRARY_SOURCE: &str = "int answer(void) { return 42; }\n";
/// C source of a daemon that prints a line once it has started, then sleeps until it is killed.
const DAEMON_SOURCE: &str = "#include <stdio.h>\n#include <unistd.h>\nint answer(void);\n\
    int main(void) { printf(\"%d\\n\", answer()); fflush(stdout); for (;;) pause(); }\n";

/// A directory with a compiled daemon and its library. It is in `/var/lib`, where the scan does not
/// treat files as temporary.
struct TestPrograms {
    dir: TempDir,
}

/// A child process that is killed on drop.
struct ChildGuard(Child);

impl Drop for ChildGuard {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

impl TestPrograms {
    fn new() -> Self {
        let dir = tempfile::tempdir_in("/var/lib").unwrap();
        let programs = Self { dir };
        fs::write(programs.path("answer.c"), LIBRARY_SOURCE).unwrap();
        fs::write(programs.path("daemon.c"), DAEMON_SOURCE).unwrap();
        programs.compile(&["-shared", "-fPIC", "answer.c", "-o", "libanswer.so"]);
        programs.compile(&["daemon.c", "-L.", "-lanswer", "-Wl,-rpath,$ORIGIN", "-o", "daemon"]);
        programs
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn compile(&self, arguments: &[&str]) {
        let status = Command::new("cc").args(arguments).current_dir(self.dir.path()).status();
        assert!(status.unwrap().success(), "cc {arguments:?}");
    }

    /// Replaces a file as dpkg does: writes `NAME.dpkg-new` and renames it over the original.
    fn replace_file(&self, name: &str) {
        let new = self.path(&format!("{name}.dpkg-new"));
        fs::copy(self.path(name), &new).unwrap();
        fs::rename(&new, self.path(name)).unwrap();
    }
}

/// Starts the test daemon and waits for its startup line.
fn start_daemon(command: &mut Command) -> ChildGuard {
    let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut line = String::new();
    BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
    assert_eq!(line, "42\n");
    ChildGuard(child)
}

/// Returns the PID and the stale file of each process in `running` that a scan reports. Other stale
/// processes on the host are ignored.
fn scan_for_stale(running: &[&ChildGuard]) -> Vec<(u32, PathBuf)> {
    let scan = scan_for_stale_processes(Path::new("/proc")).unwrap();
    assert!(scan.inspected > 1, "{scan:?}");
    let is_test_process = |process: &StaleProcess| running.iter().any(|r| r.0.id() == process.pid);
    let found = scan.stale.into_iter().filter(is_test_process);
    found.map(|process| (process.pid, PathBuf::from(&process.files[0]))).collect()
}

#[test]
fn only_processes_that_use_a_replaced_library_are_stale() {
    let programs = TestPrograms::new();
    let old = start_daemon(&mut Command::new(programs.path("daemon")));
    assert_eq!(scan_for_stale(&[&old]), []);
    programs.replace_file("libanswer.so");
    let new = start_daemon(&mut Command::new(programs.path("daemon")));
    assert_eq!(scan_for_stale(&[&old, &new]), [(old.0.id(), programs.path("libanswer.so"))]);
}

#[test]
fn processes_with_a_replaced_or_deleted_executable_are_stale() {
    let programs = TestPrograms::new();
    fs::copy(programs.path("daemon"), programs.path("gone")).unwrap();
    let old = start_daemon(&mut Command::new(programs.path("daemon")));
    let gone = start_daemon(&mut Command::new(programs.path("gone")));
    programs.replace_file("daemon");
    fs::remove_file(programs.path("gone")).unwrap();
    let expected = [(old.0.id(), programs.path("daemon")), (gone.0.id(), programs.path("gone"))];
    assert_eq!(scan_for_stale(&[&old, &gone]), expected);
}

#[test]
fn a_bind_mount_over_a_library_makes_it_stale_only_in_that_mount_namespace() {
    let programs = TestPrograms::new();
    fs::copy(programs.path("libanswer.so"), programs.path("other.so")).unwrap();
    let unshared =
        start_daemon(Command::new("unshare").arg("--mount").arg(programs.path("daemon")));
    let host = start_daemon(&mut Command::new(programs.path("daemon")));
    assert_eq!(scan_for_stale(&[&unshared, &host]), []);
    let mounted = Command::new("nsenter")
        .args(["--mount", "--target", &unshared.0.id().to_string(), "mount", "--bind"])
        .args([programs.path("other.so"), programs.path("libanswer.so")])
        .status();
    assert!(mounted.unwrap().success());
    assert_eq!(
        scan_for_stale(&[&unshared, &host]),
        [(unshared.0.id(), programs.path("libanswer.so"))]
    );
}

#[test]
fn chrooted_processes_are_counted_but_not_reported_as_stale() {
    let programs = TestPrograms::new();
    fs::create_dir(programs.path("root")).unwrap();
    programs.compile(&["-static", "daemon.c", "answer.c", "-o", "root/daemon"]);
    let inside = start_daemon(Command::new("chroot").arg(programs.path("root")).arg("/daemon"));
    programs.replace_file("root/daemon");
    assert_eq!(scan_for_stale(&[&inside]), []);
    assert!(scan_for_stale_processes(Path::new("/proc")).unwrap().in_other_root > 0);
}

#[test]
fn a_process_that_has_moved_into_an_empty_root_is_stale() {
    let programs = TestPrograms::new();
    let isolate = r#"
        #define _GNU_SOURCE
        #include <sched.h>
        #include <sys/mount.h>
        #include <sys/syscall.h>
        #include <unistd.h>
        __attribute__((constructor)) static void isolate(void) {
            if (unshare(CLONE_NEWNS) || mount("", "/", "", MS_REC | MS_PRIVATE, 0)
                || mount("", "/tmp", "tmpfs", 0, 0) || chdir("/tmp")
                || syscall(SYS_pivot_root, ".", ".") || umount2(".", MNT_DETACH))
                _exit(1);
        }"#;
    fs::write(programs.path("isolate.c"), isolate).unwrap();
    programs.compile(&["daemon.c", "answer.c", "isolate.c", "-o", "isolated"]);
    let isolated = start_daemon(&mut Command::new(programs.path("isolated")));
    programs.replace_file("isolated");
    assert_eq!(scan_for_stale(&[&isolated]).len(), 1);
}

#[test]
fn scanning_an_empty_proc_directory_is_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let error = scan_for_stale_processes(dir.path()).unwrap_err();
    assert!(error.to_string().starts_with("cannot read "), "{error}");
}
