//! Test fixture: a minimal rpm-based system in a directory. Real dnf and rpm work on it without
//! touching the host.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use lockkeeper_host::layout::SystemPathLayout;
use tempfile::TempDir;

use super::{readable_temp_dir, repository::Repository, run};

pub struct System {
    dir: TempDir,
    pub layout: SystemPathLayout,
}

impl System {
    /// Creates a system with `packages` installed and marked as user-installed.
    pub fn with(repository: &Repository, packages: &[&str]) -> Self {
        Self::with_config(repository, packages, "")
    }

    /// Creates a system with `packages` installed, and with the extra lines `conf` in `dnf.conf`.
    pub fn with_config(repository: &Repository, packages: &[&str], conf: &str) -> Self {
        let dir = readable_temp_dir();
        let (root, state) = (dir.path().join("root"), dir.path().join("state"));
        fs::create_dir(&state).unwrap();
        let system = Self {
            layout: SystemPathLayout::for_root_dir(&state, &root, &root.join("nowhere")),
            dir,
        };
        system.write("etc/os-release", "ID=fedora\n");
        system.write(
            "etc/dnf/dnf.conf",
            &format!(
                "[main]\ngpgcheck=1\ninstallonly_limit=3\n{conf}pluginpath={}\npluginconfpath={}\n",
                copy_plugins(&root).display(),
                root.join("etc/dnf/plugins").display()
            ),
        );
        let list = root.join("etc/dnf/plugins/versionlock.list");
        let lock = format!("[main]\nenabled=1\nlocklist={}\n", list.display());
        system.write("etc/dnf/plugins/versionlock.conf", &lock);
        system.write("etc/dnf/plugins/versionlock.list", "");
        for name in ["run", "tmp", "var/tmp", "var/log"] {
            fs::create_dir_all(root.join(name)).unwrap();
        }
        run(Command::new("cp")
            .args(["-r", "/usr/lib/rpm"])
            .arg(prepare_path(&root, "usr/lib/rpm")));
        // Debian's rpm has no database of the system's packages.
        system.write("usr/lib/rpm/macros.d/macros.database", "%_dbpath /var/lib/rpm\n");
        system.add_repository("lab", repository);
        system.dnf(&[&["install"], packages].concat());
        system
    }

    /// Adds a repository to the system and imports its signing key.
    pub fn add_repository(&self, id: &str, repository: &Repository) {
        self.set_repository_url(id, &format!("file://{}", repository.path().display()));
        run(self.rpm("rpmkeys").arg("--import").arg(repository.key_path()));
    }

    /// Writes the `.repo` file that points the repository `id` at `address`.
    pub fn set_repository_url(&self, id: &str, address: &str) {
        let text = format!("[{id}]\nname={id}\nbaseurl={address}\nenabled=1\n");
        self.write(&format!("etc/yum.repos.d/{id}.repo"), &text);
    }

    pub fn root(&self) -> PathBuf {
        self.dir.path().join("root")
    }

    pub fn write(&self, path: &str, text: &str) {
        fs::write(prepare_path(&self.root(), path), text).unwrap();
    }

    /// Runs `dnf` on this system, as an administrator would.
    pub fn dnf(&self, arguments: &[&str]) -> String {
        run(self.command("dnf").args(["-q", "-y", "--refresh"]).args(arguments))
    }

    /// Returns a command for a dnf or rpm tool, set up to use this system's configuration.
    pub fn command(&self, name: &str) -> Command {
        let mut command = Command::new(name);
        command.env("RPM_CONFIGDIR", self.root().join("usr/lib/rpm")).env("LC_ALL", "C.UTF-8");
        if name == "dnf" {
            command.arg(self.installroot());
        }
        command
    }

    pub fn installroot(&self) -> String {
        format!("--installroot={}", self.root().display())
    }

    pub fn rpm(&self, name: &str) -> Command {
        let mut command = self.command(name);
        command.arg("--root").arg(self.root());
        command
    }

    /// Returns all installed packages, formatted like `alpha-1-1`.
    pub fn packages(&self) -> BTreeSet<String> {
        let text = run(self.rpm("rpm").args(["-qa", "--qf", "%{NAME}-%{EVR}\n"]));
        let packages = text.lines().filter(|line| !line.starts_with("gpg-pubkey"));
        packages.map(str::to_owned).collect()
    }

    /// Returns dnf's install reason for each package, such as `alpha user` or `beta dependency`.
    pub fn install_reasons(&self) -> BTreeSet<String> {
        let query = ["--disablerepo=*", "repoquery", "--installed", "--qf", "%{name} %{reason}"];
        let text = run(self.command("dnf").arg("-q").args(query));
        text.lines().filter(|line| !line.is_empty()).map(str::to_owned).collect()
    }
}

/// Copies only the dnf plugins that lockkeeper and the tests need from the host, and returns their
/// directory. Loading the other twenty takes a third of each dnf call, and one of them keeps copies
/// of installed packages.
fn copy_plugins(root: &Path) -> PathBuf {
    let dir = root.join("usr/lib/dnf-plugins");
    for name in ["download.py", "versionlock.py"] {
        let plugin = Path::new("/usr/lib/python3/dist-packages/dnf-plugins").join(name);
        fs::copy(plugin, prepare_path(&dir, name)).unwrap();
    }
    dir
}

/// Joins `path` to `root`, creates its parent directories, and returns the joined path.
fn prepare_path(root: &Path, path: &str) -> PathBuf {
    let path = root.join(path);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    path
}
