//! Test fixtures: .deb packages and a signed Debian archive in a temporary directory, built with
//! the real tools.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, SystemTime},
};

use tempfile::TempDir;

/// Runs a command and returns its stdout. Fails the test if the command fails.
pub fn run(command: &mut Command) -> String {
    let out = command.output().unwrap();
    assert!(out.status.success(), "{command:?}: {}", String::from_utf8_lossy(&out.stderr));
    String::from_utf8(out.stdout).unwrap()
}

/// Creates a temporary directory that apt's sandbox user can enter. Prefers tmpfs, because dpkg
/// syncs every file.
pub fn readable_temp_dir() -> TempDir {
    let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
    fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
    dir
}

fn control_line(name: &str, value: &str) -> String {
    format!("{name}: {value}\n")
}

/// Builder for a test .deb. By default the package is architecture-independent and contains one
/// file.
#[derive(Clone, Debug)]
pub struct Package {
    name: String,
    version: String,
    arch: String,
    control: String,
    scripts: Vec<(String, String)>,
    files: Vec<(String, Vec<u8>)>,
    conffiles: Vec<String>,
    is_xz: bool,
}

impl Package {
    pub fn new(name: &str, version: &str) -> Self {
        let file = (format!("usr/share/{name}/version"), version.as_bytes().to_vec());
        Self {
            name: name.to_owned(),
            version: version.to_owned(),
            arch: "all".to_owned(),
            control: String::new(),
            scripts: Vec::new(),
            files: vec![file],
            conffiles: Vec::new(),
            is_xz: false,
        }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn compressed_with_xz(self) -> Self {
        Self { is_xz: true, ..self }
    }

    pub fn arch(mut self, arch: &str) -> Self {
        arch.clone_into(&mut self.arch);
        self
    }

    /// Adds a field to the package's control file.
    pub fn field(mut self, name: &str, value: &str) -> Self {
        self.control += &control_line(name, value);
        self
    }

    /// Adds a maintainer script such as `preinst` or `postinst`. `body` is shell code; by default
    /// the test system has no program other than `sh`.
    pub fn script(mut self, name: &str, body: &str) -> Self {
        self.scripts.push((name.to_owned(), format!("#!/bin/sh\nset -e\n{body}\n")));
        self
    }

    /// Adds a file such as `triggers` to the package's control archive.
    pub fn control_file(self, name: &str, content: &str) -> Self {
        self.file(&format!("DEBIAN/{name}"), content.as_bytes())
    }

    pub fn file(mut self, path: &str, content: &[u8]) -> Self {
        self.files.push((path.to_owned(), content.to_vec()));
        self
    }

    pub fn conffile(self, path: &str, content: &str) -> Self {
        let mut package = self.file(path, content.as_bytes());
        package.conffiles.push(format!("/{path}\n"));
        package
    }

    /// Builds the .deb in `dir` and returns its path.
    pub fn build(&self, dir: &Path) -> PathBuf {
        let tree = readable_temp_dir();
        let tree_path = |path: &str| {
            let path = tree.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            path
        };
        let has_size = self.control.contains("Installed-Size: ");
        let size = if has_size { "" } else { "Installed-Size: 10\n" };
        let control = format!(
            "Package: {}\nVersion: {}\nArchitecture: {}\nMaintainer: Lab <lab@example.com>\n\
             {size}{}Description: a test package\n",
            self.name, self.version, self.arch, self.control
        );
        fs::write(tree_path("DEBIAN/control"), control).unwrap();
        for (name, text) in &self.scripts {
            let path = tree_path(&format!("DEBIAN/{name}"));
            fs::write(&path, text).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        }
        if !self.conffiles.is_empty() {
            fs::write(tree_path("DEBIAN/conffiles"), self.conffiles.concat()).unwrap();
        }
        for (path, content) in &self.files {
            fs::write(tree_path(path), content).unwrap();
        }
        let version = self.version.replace(':', "-");
        let deb = dir.join(format!("{}_{version}_{}.deb", self.name, self.arch));
        run(Command::new("dpkg-deb")
            // `scripts/test-env` lowers it, and a test depends on the package's size.
            .env_remove("DPKG_DEB_COMPRESSOR_LEVEL")
            .args(["--root-owner-group", if self.is_xz { "-Zxz" } else { "-Znone" }, "-b"])
            .arg(tree.path())
            .arg(&deb));
        deb
    }
}

/// Dates a rewritten index one second after its `previous` version. apt takes an index for
/// unchanged if its mtime is in the same second as before.
fn advance_mtime(index: &Path, previous: SystemTime) {
    fs::File::open(index).unwrap().set_modified(previous + Duration::from_secs(1)).unwrap();
}

/// A flat apt repository with its own signing key.
pub struct Archive {
    dir: TempDir,
    keys: TempDir,
    /// Fields of the Release file, such as `Origin` and `Suite`.
    release_fields: Vec<(String, String)>,
}

impl Archive {
    /// Creates an archive and publishes `packages` in it.
    pub fn with(packages: &[Package]) -> Self {
        Self::with_release_fields(
            &[("Origin", "Lab"), ("Label", "Lab"), ("Suite", "stable")],
            packages,
        )
    }

    /// Creates an archive with the given fields in its Release file.
    pub fn with_release_fields(fields: &[(&str, &str)], packages: &[Package]) -> Self {
        let fields = fields.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
        let (dir, keys) = (readable_temp_dir(), tempfile::tempdir().unwrap());
        let archive = Self { dir, keys, release_fields: fields.collect() };
        let quick =
            ["--quick-gen-key", "Lab archive <lab@example.com>", "ed25519", "sign", "never"];
        run(archive.gpg().args(["--quiet", "--passphrase", ""]).args(quick));
        archive.publish(packages);
        archive
    }

    /// Adds packages to the archive, then rebuilds and signs the index.
    pub fn publish(&self, packages: &[Package]) {
        for package in packages {
            package.build(self.dir.path());
        }
        self.rebuild_index(&[]);
    }

    /// Deletes the files of all versions of a package. The index still lists them until it is
    /// rebuilt.
    pub fn delete_package(&self, name: &str) {
        let prefix = format!("{name}_");
        for entry in fs::read_dir(self.dir.path()).unwrap() {
            let entry = entry.unwrap();
            if entry.file_name().to_str().unwrap().starts_with(&prefix) {
                fs::remove_file(entry.path()).unwrap();
            }
        }
    }

    /// Rebuilds and signs the index, adding `fields` to the Release file.
    pub fn rebuild_index(&self, fields: &[(&str, &str)]) {
        let ftparchive = |command: &str| {
            let mut tool = Command::new("apt-ftparchive");
            for (key, value) in &self.release_fields {
                tool.arg("-o").arg(format!("APT::FTPArchive::Release::{key}={value}"));
            }
            run(tool.args([command, "."]).current_dir(self.dir.path()))
        };
        let signed = self.dir.path().join("InRelease");
        let previous_mtime = fs::metadata(&signed).and_then(|file| file.modified()).ok();
        for old in ["Release", "InRelease"] {
            let _ = fs::remove_file(self.dir.path().join(old));
        }
        fs::write(self.dir.path().join("Packages"), ftparchive("packages")).unwrap();
        let fields: Vec<_> = fields.iter().map(|(name, value)| control_line(name, value)).collect();
        let release = self.dir.path().join("Release");
        fs::write(&release, fields.concat() + &ftparchive("release")).unwrap();
        run(self.gpg().args(["--yes", "--clearsign", "-o"]).arg(&signed).arg(release));
        if let Some(previous) = previous_mtime {
            advance_mtime(&signed, previous);
        }
    }

    /// Edits `InRelease` without signing it again.
    pub fn break_signature(&self) {
        let path = self.dir.path().join("InRelease");
        let text = fs::read_to_string(&path).unwrap();
        let previous_mtime = fs::metadata(&path).unwrap().modified().unwrap();
        fs::write(&path, text.replace("Label: Lab", "Label: Bad")).unwrap();
        advance_mtime(&path, previous_mtime);
    }

    /// Returns the archive's line for `sources.list`.
    pub fn source_line(&self) -> String {
        format!("deb file:{} ./\n", self.dir.path().display())
    }

    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    pub fn armored_public_key(&self) -> String {
        run(self.gpg().args(["--armor", "--export"]))
    }

    pub fn public_key(&self) -> Vec<u8> {
        let out = self.gpg().arg("--export").output().unwrap();
        assert!(out.status.success() && !out.stdout.is_empty());
        out.stdout
    }

    fn gpg(&self) -> Command {
        let mut gpg = Command::new("gpg");
        gpg.arg("--homedir").arg(self.keys.path()).arg("--batch");
        gpg
    }
}

impl Drop for Archive {
    fn drop(&mut self) {
        // gpg has started a gpg-agent for this home directory.
        let kill = ["--kill", "gpg-agent"];
        let _ = Command::new("gpgconf").arg("--homedir").arg(self.keys.path()).args(kill).status();
    }
}
