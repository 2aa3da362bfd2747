//! Checks that only root can modify or replace a file, before root executes it or relies on its
//! content.

use std::{
    collections::VecDeque,
    ffi::OsString,
    fs::{self, Metadata},
    io,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::{Component, Path, PathBuf},
};

use crate::accounts::{LocalAccounts, UnixCredentials, has_writers_in_acl};

/// The kernel's limit on symlinks followed in one path.
const MAX_SYMLINKS: u32 = 40;
const GROUP_WRITE: u32 = 0o020;
const OTHER_WRITE: u32 = 0o002;

/// Why root must not run or rely on a file. Each path is the one at fault, which may be a parent directory.
#[derive(Debug, thiserror::Error)]
pub enum UntrustedFileError {
    #[error("{} is not executable", .0.display())]
    NotExecutable(PathBuf),
    #[error("{} is not a file", .0.display())]
    NotAFile(PathBuf),
    #[error("{} leads through too many links", .0.display())]
    TooManyLinks(PathBuf),
    #[error("cannot inspect {}: {source}", path.display())]
    Inspect { path: PathBuf, source: io::Error },
    #[error("{} belongs to user {owner}, not to root", path.display())]
    Owner { path: PathBuf, owner: u32 },
    #[error("{path} can be written by others (chmod go-w {path})", path = .0.display())]
    Writable(PathBuf),
}

/// Checks `path` under `root` like [`resolve_trusted_file`], and also that the file is executable.
/// Returns the path to run. Its links are kept, because programs such as `pg_wrapper` and busybox act
/// on the name by which they are called.
pub fn resolve_trusted_program(root: &Path, path: &Path) -> Result<PathBuf, UntrustedFileError> {
    let program = resolve_trusted_file(root, path)?;
    if lstat(&program)?.permissions().mode() & 0o111 == 0 {
        return Err(UntrustedFileError::NotExecutable(program));
    }
    let given = root.join(path_components(path).collect::<PathBuf>());
    // Under another root than `/`, the kernel would follow an absolute link to an unchecked file.
    Ok(if fs::canonicalize(&given).is_ok_and(|found| found == program) { given } else { program })
}

/// Resolves `path` under `root`, and checks that no other user can modify or replace the file. The
/// file, and every directory and symlink on the way to it, must belong to root or the effective
/// user, and must not be writable by others.
pub fn resolve_trusted_file(root: &Path, path: &Path) -> Result<PathBuf, UntrustedFileError> {
    let file = resolve_checking_each(root, path, &check_owner_and_mode)?;
    if lstat(&file)?.is_file() { Ok(file) } else { Err(UntrustedFileError::NotAFile(file)) }
}

/// Resolves the file or directory `path` under `root`, and checks that only root and the local accounts that
/// `is_trusted` accepts can modify or replace it.
pub fn resolve_path_of_trusted_users(
    root: &Path,
    path: &Path,
    is_trusted: &dyn Fn(&UnixCredentials) -> bool,
) -> Result<PathBuf, UntrustedFileError> {
    let accounts = LocalAccounts::read();
    resolve_checking_each(root, path, &|path, metadata| {
        let (owner, mode) =
            (metadata.uid(), if metadata.is_symlink() { 0 } else { metadata.mode() });
        let is_own = owner == 0 || owner == rustix::process::geteuid().as_raw();
        if !is_own && !accounts.with_uid(owner).is_some_and(|user| is_trusted(&user.credentials)) {
            return Err(UntrustedFileError::Owner { path: path.into(), owner });
        }
        // With an access control list, the group's bit may stand for anybody.
        let is_group_trusted = || {
            let members = accounts.in_group(metadata.gid());
            // A group without local members is there for the users of a directory service.
            let stranger =
                UnixCredentials { uid: u32::MAX, gid: metadata.gid(), groups: Vec::new() };
            let is_all_trusted = members.is_some_and(|all| match &all[..] {
                [] => is_trusted(&stranger),
                all => all.iter().all(|user| is_trusted(&user.credentials)),
            });
            is_all_trusted && !has_writers_in_acl(path)
        };
        if mode & OTHER_WRITE != 0 || (mode & GROUP_WRITE != 0 && !is_group_trusted()) {
            return Err(UntrustedFileError::Writable(path.into()));
        }
        Ok(())
    })
}

/// Resolves `path` one component at a time, and passes each to `check`. The result contains no
/// symlinks.
fn resolve_checking_each(
    root: &Path,
    path: &Path,
    check: &dyn Fn(&Path, &Metadata) -> Result<(), UntrustedFileError>,
) -> Result<PathBuf, UntrustedFileError> {
    let (mut current, mut links) = (root.to_owned(), 0);
    check(&current, &lstat(&current)?)?;
    let mut rest: VecDeque<OsString> = path_components(path).collect();
    while let Some(part) = rest.pop_front() {
        if part == ".." {
            if current != root {
                current.pop();
            }
            continue;
        }
        let next = current.join(&part);
        let metadata = lstat(&next)?;
        check(&next, &metadata)?;
        if !metadata.is_symlink() {
            current = next;
            continue;
        }
        links += 1;
        if links > MAX_SYMLINKS {
            return Err(UntrustedFileError::TooManyLinks(path.into()));
        }
        let target =
            fs::read_link(&next).map_err(|error| uninspectable_file_error(&next, error))?;
        if target.is_absolute() {
            root.clone_into(&mut current);
        }
        for part in path_components(&target).collect::<Vec<_>>().into_iter().rev() {
            rest.push_front(part);
        }
    }
    Ok(current)
}

fn path_components(path: &Path) -> impl Iterator<Item = OsString> + '_ {
    path.components().filter_map(|part| match part {
        Component::Normal(name) => Some(name.to_owned()),
        Component::ParentDir => Some("..".into()),
        Component::RootDir | Component::CurDir | Component::Prefix(_) => None,
    })
}

fn lstat(path: &Path) -> Result<Metadata, UntrustedFileError> {
    fs::symlink_metadata(path).map_err(|error| uninspectable_file_error(path, error))
}

fn uninspectable_file_error(path: &Path, source: io::Error) -> UntrustedFileError {
    UntrustedFileError::Inspect { path: path.into(), source }
}

/// Checks the owner and mode of one path component. A symlink's mode is ignored, because it has no
/// effect.
fn check_owner_and_mode(path: &Path, metadata: &Metadata) -> Result<(), UntrustedFileError> {
    let owner = metadata.uid();
    if owner != 0 && owner != rustix::process::geteuid().as_raw() {
        return Err(UntrustedFileError::Owner { path: path.into(), owner });
    }
    if !metadata.is_symlink() && metadata.permissions().mode() & (GROUP_WRITE | OTHER_WRITE) != 0 {
        return Err(UntrustedFileError::Writable(path.into()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    struct TrustFixture(tempfile::TempDir);

    impl TrustFixture {
        fn new() -> Self {
            let tree = Self(tempfile::tempdir().unwrap());
            tree.create_file("opt/check", 0o755);
            fs::create_dir_all(tree.0.path().join("etc/d")).unwrap();
            tree
        }

        fn create_file(&self, path: &str, mode: u32) {
            let path = self.0.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, "").unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        }

        fn create_symlink(&self, path: &str, target: &str) {
            symlink(target, self.0.path().join(path)).unwrap();
        }

        fn chmod(&self, path: &str, mode: u32) {
            let path = self.0.path().join(path);
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        }

        fn resolve_program(&self, path: &str) -> Result<String, String> {
            let root = self.0.path();
            let found = resolve_trusted_program(root, Path::new(path));
            let short = |text: String| text.replace(&format!("{}/", root.display()), "");
            found
                .map(|path| short(path.display().to_string()))
                .map_err(|why| short(why.to_string()))
        }
    }

    #[test]
    fn a_link_is_run_by_its_name_unless_it_would_leave_the_root() {
        let tree = TrustFixture::new();
        tree.create_symlink("etc/d/direct", "../../opt/check");
        tree.create_symlink("etc/d/absolute", "/opt/check");
        tree.create_symlink("etc/d/twice", "absolute");
        tree.create_symlink("tmp", "opt");
        tree.create_symlink("etc/d/above", "../../../../tmp/./check");
        assert_eq!(tree.resolve_program("/etc/d/direct").as_deref(), Ok("etc/d/direct"));
        for path in ["/opt/check", "etc/d/absolute", "etc/d/twice", "etc/d/above"] {
            assert_eq!(tree.resolve_program(path).as_deref(), Ok("opt/check"), "{path}");
        }
    }

    #[test]
    fn path_with_any_component_writable_by_others_is_rejected() {
        let refused = |tree: &TrustFixture, path: &str| tree.resolve_program(path).unwrap_err();
        let tree = TrustFixture::new();
        tree.create_symlink("etc/d/check", "/opt/check");
        tree.chmod("opt/check", 0o775);
        let why = "opt/check can be written by others (chmod go-w opt/check)";
        assert_eq!(refused(&tree, "etc/d/check"), why);
        tree.chmod("opt/check", 0o755);
        tree.chmod("opt", 0o1777);
        assert!(refused(&tree, "etc/d/check").starts_with("opt can be written by others"));
        tree.chmod("opt", 0o755);
        tree.chmod("etc/d", 0o757);
        assert!(refused(&tree, "etc/d/check").starts_with("etc/d can be written by others"));
        // The path leads to a trusted program, but through a symlink in a directory that others can
        // write to.
        tree.chmod("etc/d", 0o755);
        fs::create_dir(tree.0.path().join("shared")).unwrap();
        tree.create_symlink("shared/there", "/opt/check");
        tree.create_symlink("etc/d/shared", "/shared/there");
        assert!(tree.resolve_program("etc/d/shared").is_ok());
        tree.chmod("shared", 0o777);
        assert!(refused(&tree, "etc/d/shared").starts_with("shared can be written"));
    }

    mod as_root {
        use super::*;

        #[test]
        fn path_owned_by_another_user_is_rejected() {
            let tree = TrustFixture::new();
            std::os::unix::fs::chown(tree.0.path().join("opt"), Some(12345), None).unwrap();
            assert_eq!(
                tree.resolve_program("opt/check").unwrap_err(),
                "opt belongs to user 12345, not to root"
            );
        }
    }

    #[test]
    fn only_an_executable_regular_file_is_accepted() {
        let tree = TrustFixture::new();
        tree.create_file("opt/text", 0o644);
        assert_eq!(tree.resolve_program("opt/text").unwrap_err(), "opt/text is not executable");
        assert_eq!(tree.resolve_program("opt").unwrap_err(), "opt is not a file");
        assert!(tree.resolve_program("opt/none").unwrap_err().contains("No such file"));
        assert!(tree.resolve_program("opt/text/x").unwrap_err().contains("Not a directory"));
        tree.create_symlink("opt/loop", "loop");
        assert_eq!(
            tree.resolve_program("opt/loop").unwrap_err(),
            "opt/loop leads through too many links"
        );
    }
}
