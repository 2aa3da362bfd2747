//! Test fixture: a minimal Debian system in a directory. Real apt and dpkg work on it without
//! touching the host.

use std::{
    collections::BTreeMap,
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

use lockkeeper_host::layout::SystemPathLayout;
use tempfile::TempDir;

use super::archive::{Archive, readable_temp_dir, run};

pub struct System {
    dir: TempDir,
    pub layout: SystemPathLayout,
}

impl System {
    /// Creates a system that trusts `archive`. Nothing is installed except a shell for maintainer
    /// scripts.
    pub fn new(archive: &Archive) -> Self {
        Self::new_in(readable_temp_dir(), archive)
    }

    /// Creates an empty system in the subdirectory `root` of `dir`, which may be a mount point.
    pub fn new_in(dir: TempDir, archive: &Archive) -> Self {
        let (root, state) = (dir.path().join("root"), dir.path().join("state"));
        fs::create_dir_all(&state).unwrap();
        create_skeleton(&root);
        let layout = SystemPathLayout::for_root_dir(&state, &root, &write_apt_conf(&root));
        fs::write(root.join("etc/apt/sources.list"), archive.source_line()).unwrap();
        fs::write(root.join("etc/apt/trusted.gpg.d/lab.gpg"), archive.public_key()).unwrap();
        Self { dir, layout }
    }

    /// Creates a system with the newest versions of `packages` and their dependencies installed.
    pub fn with(archive: &Archive, packages: &[&str]) -> Self {
        let system = Self::new(archive);
        system.apt(&["update"]);
        system.apt(&[&["install"], packages].concat());
        system
    }

    /// Copies programs from the host's `/usr/bin` into the system, for use by maintainer scripts.
    pub fn add_programs(&self, names: &[&str]) {
        for name in names {
            copy_program(&self.root(), &format!("/usr/bin/{name}"));
        }
    }

    /// Adds `archive` as another apt source and trusts its key.
    pub fn add_source(&self, name: &str, archive: &Archive) {
        let root = self.root();
        let list = root.join(format!("etc/apt/sources.list.d/{name}.list"));
        fs::write(list, archive.source_line()).unwrap();
        let key = root.join(format!("etc/apt/trusted.gpg.d/{name}.gpg"));
        fs::write(key, archive.public_key()).unwrap();
    }

    /// Returns a layout for this system that keeps the executor's state in the directory `state`.
    pub fn layout_with_state_dir(&self, state: &Path) -> SystemPathLayout {
        SystemPathLayout::for_root_dir(state, &self.root(), &self.root().join("etc/apt.conf"))
    }

    pub fn root(&self) -> PathBuf {
        self.dir.path().join("root")
    }

    pub fn write(&self, path: &str, text: &str) {
        let path = self.root().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    pub fn read(&self, path: &str) -> String {
        fs::read_to_string(self.root().join(path)).unwrap()
    }

    /// Runs `apt-get` on this system, as an administrator would.
    pub fn apt(&self, arguments: &[&str]) -> String {
        run(self.command("apt-get").args(["-qq", "-y"]).args(arguments))
    }

    /// Runs `apt-mark` on this system and returns its output lines.
    pub fn apt_mark(&self, arguments: &[&str]) -> Vec<String> {
        let text = run(self.command("apt-mark").args(arguments));
        text.lines().map(str::to_owned).collect()
    }

    /// Returns a command for an apt or dpkg tool, set up to use this system's apt configuration.
    pub fn command(&self, name: &str) -> Command {
        let mut command = Command::new(name);
        command
            .env("APT_CONFIG", self.root().join("etc/apt.conf"))
            .env("DEBIAN_FRONTEND", "noninteractive")
            .env("LC_ALL", "C.UTF-8");
        command
    }

    pub fn dpkg(&self) -> Command {
        let mut command = self.command("dpkg");
        command.arg(format!("--root={}", self.root().display()));
        command
    }

    /// Maps each package name to its dpkg status and version, such as `ii 1.1` or `iF 1.1`.
    pub fn versions(&self) -> BTreeMap<String, String> {
        let format = "${Package} ${db:Status-Abbrev}${Version}\n";
        let admin_dir = format!("--admindir={}", self.root().join("var/lib/dpkg").display());
        let text = run(self.command("dpkg-query").args([&admin_dir, "-W", "-f", format]));
        text.lines()
            .map(|line| line.split_once(' ').map(|(a, b)| (a.to_owned(), b.to_owned())).unwrap())
            .collect()
    }

    pub fn version(&self, name: &str) -> String {
        self.versions().get(name).cloned().unwrap_or_default()
    }
}

fn create_skeleton(root: &Path) {
    for dir in [
        "boot",
        "etc/apt/apt.conf.d",
        "etc/apt/preferences.d",
        "etc/apt/sources.list.d",
        "etc/apt/trusted.gpg.d",
        "run",
        "tmp",
        "usr",
        "var/cache/apt/archives/partial",
        "var/lib/apt/lists/partial",
        "var/lib/dpkg/info",
        "var/lib/dpkg/triggers",
        "var/lib/dpkg/updates",
        "var/log/apt",
    ] {
        fs::create_dir_all(root.join(dir)).unwrap();
    }
    fs::write(root.join("var/lib/dpkg/status"), "").unwrap();
    copy_program(root, "/bin/sh");
}

/// Copies a program and its libraries into `root`, because dpkg runs maintainer scripts in a
/// chroot.
fn copy_program(root: &Path, program: &str) {
    let libraries = run(Command::new("ldd").arg(program));
    let words = libraries.split_whitespace().filter(|word| word.starts_with('/'));
    for file in words.chain([program]) {
        let copy = root.join(&file[1..]);
        fs::create_dir_all(copy.parent().unwrap()).unwrap();
        fs::copy(file, copy).unwrap();
    }
}

/// Writes the system's `apt.conf`, with its location and typical admin options, and returns the
/// path. The hash table is made small because apt walks all of it on every call, and the default
/// size suits a whole distribution.
fn write_apt_conf(root: &Path) -> PathBuf {
    let path = root.join("etc/apt.conf");
    let solver = env::var("LOCKKEEPER_APT_SOLVER").map(|name| format!("APT::Solver \"{name}\";\n"));
    let solver = solver.unwrap_or_default();
    let text = format!(
        "Dir \"{root}/\";\n\
         Dir::State::status \"{root}/var/lib/dpkg/status\";\n\
         DPkg::Options {{ \"--root={root}\"; }};\n\
         APT::Cache-HashTableSize \"1021\";\n\
         Acquire::Retries \"0\";\n\
         APT::Default-Release \"stable\";\n\
         {solver}",
        root = root.display()
    );
    fs::write(&path, text).unwrap();
    path
}
