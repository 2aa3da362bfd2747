//! Links and unlinks the shipped hooks, and finds those that are missing or only half linked.

use std::{
    fs::{self, DirBuilder},
    io,
    os::unix::fs::{DirBuilderExt as _, symlink},
    path::{Path, PathBuf},
    time::Duration,
};

use lockkeeper_core::{cycle::hook::HookPoint, text::sanitize_to_one_line};
use lockkeeper_doctor::drains::HalfLinkedDrain;
use lockkeeper_host::{
    command::{CommandOutput, HostCommand, own_executable},
    state_file::fsync_parent_dir,
};
use lockkeeper_systemd::scripts::{self, ScriptEntry};

use crate::error::CliError;

/// The start of the comment line in which a shipped hook lists its points.
const POINTS_LINE_PREFIX: &str = "# Hook points:";
/// A cluster's hook sources this file, and so takes the arguments `detect` and `check`.
const CLUSTER_LIBRARY: &str = "/share/lockkeeper/cluster.sh";
/// Any other hook that takes the argument `check` has this line.
const CHECK_LINE: &str = "\n# Hook command: check\n";
const HOOK_QUERY_TIMEOUT: Duration = Duration::from_secs(60);
/// The administrator's hooks, relative to the root directory.
const ADMIN_HOOKS_DIR: &str = "etc/lockkeeper/hooks.d";
/// A shipped hook keeps a file with its name here from its drain to its undrain (`hook.sh`).
const DRAIN_STATE_DIR: &str = "var/lib/lockkeeper-hooks";

/// A hook in `/usr/share/lockkeeper/hooks`.
pub(crate) struct ShippedDrain<'a> {
    root: &'a Path,
    name: String,
    /// The hook's path as a link names it, without `root`.
    target: PathBuf,
    /// The hook's path under `root`, with all links resolved.
    program: PathBuf,
    /// The hook's points, in the order in which a cycle reaches them.
    points: Vec<HookPoint>,
    is_for_cluster: bool,
    has_check: bool,
}

/// Returns the names of the hooks that are not enabled, although this machine is in their cluster.
pub(crate) async fn find_missing_cluster_hooks(root: &Path) -> Vec<String> {
    let mut missing = Vec::new();
    for hook in ShippedDrain::list(root) {
        if hook.is_for_cluster
            && !hook.is_enabled()
            && hook.run_query("detect").await.is_some_and(|answer| answer.status.success())
        {
            missing.push(hook.name);
        }
    }
    missing
}

/// Returns the shipped drains that are linked at some of their points, but not at all.
pub(crate) fn find_half_linked_drains(root: &Path) -> Vec<HalfLinkedDrain> {
    let drains = ShippedDrain::list(root).into_iter().map(|drain| {
        let (linked, missing) =
            drain.points.iter().partition(|point| !drain.links_at(**point).is_empty());
        HalfLinkedDrain { name: drain.name, linked, missing }
    });
    drains.filter(|drain| !drain.linked.is_empty() && !drain.missing.is_empty()).collect()
}

/// Returns what the enabled hooks have failed to do, where they let the update go on nevertheless.
pub(crate) fn read_hook_warnings(root: &Path) -> Vec<String> {
    let read = |ShippedDrain { name, target, .. }| {
        let text = fs::read_to_string(root.join(DRAIN_STATE_DIR).join(format!("{name}.warning")));
        let text = sanitize_to_one_line(text.ok()?.trim());
        Some(format!("the hook {name} {text}; run: {} check", target.display()))
    };
    ShippedDrain::list(root).into_iter().filter(ShippedDrain::is_enabled).filter_map(read).collect()
}

impl<'a> ShippedDrain<'a> {
    /// Returns the shipped drain `name`, or an error that lists the known ones.
    pub(crate) fn find(root: &'a Path, name: &str) -> Result<Self, CliError> {
        let all = Self::list(root);
        let names: Vec<&str> = all.iter().map(|drain| drain.name.as_str()).collect();
        let help = if names.is_empty() {
            "none is installed".to_owned()
        } else {
            format!("choose one of {}", names.join(", "))
        };
        let found = all.into_iter().find(|drain| drain.name == name);
        found.ok_or_else(|| CliError::Failed(format!("there is no shipped drain {name:?}; {help}")))
    }

    fn list(root: &'a Path) -> Vec<Self> {
        let Some(dir) = find_shipped_hooks_dir(root) else { return Vec::new() };
        let read = |ScriptEntry { name, path, program }| {
            let program = program.unwrap_or_else(|_| root.join(&path));
            let text = fs::read_to_string(&program).ok()?;
            let line = text.lines().find_map(|line| line.strip_prefix(POINTS_LINE_PREFIX))?;
            let is_listed =
                |point: &HookPoint| line.split_whitespace().any(|word| word == point.name());
            let points = HookPoint::ALL.into_iter().filter(is_listed).collect();
            let is_for_cluster = text.contains(CLUSTER_LIBRARY);
            Some(Self {
                root,
                name,
                target: Path::new("/").join(path),
                program,
                points,
                is_for_cluster,
                has_check: is_for_cluster || text.contains(CHECK_LINE),
            })
        };
        scripts::find_scripts(root, &[dir]).into_iter().filter_map(read).collect()
    }

    /// Runs the hook with `question` as its argument. Returns `None` for a hook that takes none, and if
    /// the root is not that of the running system.
    pub(crate) async fn run_query(&self, question: &str) -> Option<CommandOutput> {
        let program = self.program.to_str().filter(|_| self.has_check && self.root == "/")?;
        let command = HostCommand::new(program).arg(question).with_timeout(HOOK_QUERY_TIMEOUT);
        command.run_unchecked().await.ok()
    }

    fn is_enabled(&self) -> bool {
        self.points.iter().any(|point| !self.links_at(*point).is_empty())
    }

    /// Returns the paths, relative to the root, through which the hook runs at `point`.
    fn links_at(&self, point: HookPoint) -> Vec<PathBuf> {
        let leads_here = |entry: &ScriptEntry| match &entry.program {
            Ok(program) => fs::canonicalize(program).ok() == fs::canonicalize(&self.program).ok(),
            Err(_) => fs::read_link(self.root.join(&entry.path)).is_ok_and(|to| to == self.target),
        };
        let entries = scripts::find_scripts(self.root, &point_dirs(point));
        entries.into_iter().filter(leads_here).map(|entry| entry.path).collect()
    }

    /// Links the hook at the points that lack it, and returns those points.
    pub(crate) fn enable(&self) -> Result<Vec<HookPoint>, CliError> {
        let file_name = format!("50-{}", self.name);
        let missing: Vec<HookPoint> =
            self.points.iter().copied().filter(|point| self.links_at(*point).is_empty()).collect();
        let dirs = missing.iter().flat_map(|point| point_dirs(*point).into_iter().rev());
        let mut paths = dirs.map(|dir| self.root.join(dir).join(&file_name));
        if let Some(taken) = paths.find(|path| path.symlink_metadata().is_ok()) {
            return Err(CliError::Failed(format!(
                "{} exists, and is not a link to {}; rename or remove it",
                taken.display(),
                self.target.display()
            )));
        }
        // The undrain comes first, so that an interruption never leaves a drain without it.
        for point in missing.iter().rev() {
            let dir = self.root.join(ADMIN_HOOKS_DIR).join(point.name());
            let link = dir.join(&file_name);
            DirBuilder::new()
                .recursive(true)
                .mode(0o755)
                .create(&dir)
                .and_then(|()| fsync_parent_dir(&dir))
                .and_then(|()| symlink(&self.target, &link))
                .and_then(|()| fsync_parent_dir(&link))
                .map_err(|error| link_error("create", &link, &error))?;
        }
        Ok(missing)
    }

    /// Removes all links to the hook, and returns the points that had one.
    pub(crate) fn disable(&self) -> Result<Vec<HookPoint>, CliError> {
        let is_linked = |point: &HookPoint| !self.links_at(*point).is_empty();
        let points: Vec<HookPoint> = HookPoint::ALL.into_iter().filter(is_linked).collect();
        let links: Vec<PathBuf> = points.iter().flat_map(|point| self.links_at(*point)).collect();
        let is_own_link =
            |link: &PathBuf| link.starts_with(ADMIN_HOOKS_DIR) && self.root.join(link).is_symlink();
        if let Some(link) = links.iter().find(|link| !is_own_link(link)) {
            return Err(CliError::Failed(format!(
                "{} is not a link in /{ADMIN_HOOKS_DIR}; remove it, or mask it with a link to /dev/null",
                self.root.join(link).display()
            )));
        }
        let state = self.root.join(DRAIN_STATE_DIR).join(&self.name);
        if points.contains(&HookPoint::InService) && state.exists() {
            return Err(CliError::Failed(format!(
                "{} has drained this machine, and still has to undo that; try again after the \
                 cycle, or undo it yourself and remove {}",
                self.name,
                state.display()
            )));
        }
        // The links are in the order of the cycle, so the undrain outlasts the drain.
        for link in links {
            let link = self.root.join(link);
            fs::remove_file(&link)
                .and_then(|()| fsync_parent_dir(&link))
                .map_err(|error| link_error("remove", &link, &error))?;
        }
        Ok(points)
    }
}

/// Returns the directory of the shipped hooks, relative to `root`. `make install` may have put it
/// under another prefix, together with this program.
fn find_shipped_hooks_dir(root: &Path) -> Option<PathBuf> {
    let own_prefix = own_executable()
        .ok()
        .and_then(|program| Some(program.ancestors().nth(2)?.strip_prefix("/").ok()?.to_owned()));
    let prefixes = own_prefix.into_iter().chain(["usr", "usr/local"].map(PathBuf::from));
    prefixes.map(|prefix| prefix.join("share/lockkeeper/hooks")).find(|dir| root.join(dir).is_dir())
}

fn point_dirs(point: HookPoint) -> [PathBuf; 3] {
    scripts::script_search_dirs(&format!("hooks.d/{}", point.name()))
}

fn link_error(action: &str, link: &Path, error: &io::Error) -> CliError {
    let hint = if error.kind() == io::ErrorKind::PermissionDenied { "; run as root" } else { "" };
    CliError::Failed(format!("cannot {action} {}: {error}{hint}", link.display()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use lockkeeper_doctor::FindingSeverity;
    use tempfile::TempDir;

    use super::*;

    const KUBECTL: &str = "/usr/share/lockkeeper/hooks/kubectl";

    fn create_dir(dir: &Path) {
        DirBuilder::new().recursive(true).mode(0o755).create(dir).unwrap();
    }

    /// Returns a root directory with the shipped hooks, and with `links` to the hook `kubectl`.
    fn root_with_links(links: &[&str]) -> TempDir {
        let root = tempfile::tempdir().unwrap();
        fs::set_permissions(root.path(), fs::Permissions::from_mode(0o755)).unwrap();
        let dir = root.path().join("usr/share/lockkeeper/hooks");
        create_dir(&dir);
        let shipped =
            concat!(env!("CARGO_MANIFEST_DIR"), "/../../../units/usr/share/lockkeeper/hooks");
        for entry in fs::read_dir(shipped).unwrap().map(Result::unwrap) {
            let copy = dir.join(entry.file_name());
            fs::copy(entry.path(), &copy).unwrap();
            fs::set_permissions(copy, fs::Permissions::from_mode(0o755)).unwrap();
        }
        for link in links {
            let link = root.path().join(ADMIN_HOOKS_DIR).join(link);
            create_dir(link.parent().unwrap());
            symlink(KUBECTL, link).unwrap();
        }
        root
    }

    fn severities(root: &TempDir) -> Vec<FindingSeverity> {
        find_half_linked_drains(root.path()).iter().map(|drain| drain.diagnose().severity).collect()
    }

    #[test]
    fn every_shipped_hook_can_be_enabled_and_disabled_once() {
        let root = root_with_links(&[]);
        for entry in fs::read_dir(root.path().join("usr/share/lockkeeper/hooks")).unwrap() {
            let name = entry.unwrap().file_name().into_string().unwrap();
            let drain = ShippedDrain::find(root.path(), &name).unwrap();
            let points = drain.enable().unwrap();
            assert!(points.len() >= 2 && points.contains(&HookPoint::InService), "{name}");
            assert!(drain.enable().unwrap().is_empty() && severities(&root).is_empty());
            assert_eq!(drain.disable().unwrap(), points);
            assert!(drain.disable().unwrap().is_empty() && severities(&root).is_empty());
        }
        let error = ShippedDrain::find(root.path(), "../hook.sh").err().unwrap();
        assert!(error.to_string().contains("haproxy, kubectl"), "{error}");
    }

    #[test]
    fn only_a_drain_without_its_undrain_is_trouble() {
        let cases: [(&[&str], FindingSeverity); 5] = [
            (&["pre-apply/50-kubectl", "in-service/50-kubectl"], FindingSeverity::Warning),
            (&["in-service/50-kubectl"], FindingSeverity::Warning),
            (&["pre-lock/50-kubectl"], FindingSeverity::Warning),
            (&["pre-apply/10-other-name"], FindingSeverity::Trouble),
            (&["pre-reboot/50-kubectl", "in-service/50-kubectl.bak"], FindingSeverity::Trouble),
        ];
        for (links, severity) in cases {
            let root = root_with_links(links);
            assert_eq!(severities(&root), [severity], "{links:?}");
            let added = ShippedDrain::find(root.path(), "kubectl").unwrap().enable().unwrap();
            assert!(added.len() < 5 && severities(&root).is_empty(), "{links:?}");
        }
    }

    #[test]
    fn enabling_changes_nothing_if_a_name_is_taken() {
        let root = root_with_links(&[]);
        let hooks = root.path().join(ADMIN_HOOKS_DIR);
        create_dir(&hooks.join("pre-lock"));
        symlink("/dev/null", hooks.join("pre-lock/50-kubectl")).unwrap();
        let error = ShippedDrain::find(root.path(), "kubectl").unwrap().enable().unwrap_err();
        assert!(error.to_string().contains("pre-lock/50-kubectl exists"), "{error}");
        assert!(!hooks.join("in-service").exists());
    }

    #[test]
    fn disabling_changes_nothing_while_the_machine_is_drained() {
        let root = root_with_links(&[]);
        let drain = ShippedDrain::find(root.path(), "kubectl").unwrap();
        drain.enable().unwrap();
        create_dir(&root.path().join(DRAIN_STATE_DIR));
        fs::write(root.path().join(DRAIN_STATE_DIR).join("kubectl"), "").unwrap();
        assert!(drain.disable().unwrap_err().to_string().contains("has drained this machine"));
        assert!(drain.enable().unwrap().is_empty());
    }
}
