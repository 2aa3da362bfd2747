//! Lists the scripts in a set of directories, applying overrides and masks, and checks that each is
//! safe to run.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Read as _},
    path::{Path, PathBuf},
};

use lockkeeper_host::trust::{UntrustedFileError, resolve_trusted_program};

/// File name suffixes of the backup copies that package managers and editors leave behind.
const BACKUP_FILE_SUFFIXES: [&str; 12] = [
    "~",
    ".bak",
    ".orig",
    ".rej",
    ".swp",
    ".tmp",
    ".disabled",
    ".rpmnew",
    ".rpmorig",
    ".rpmsave",
    ".ucf-new",
    ".ucf-old",
];

/// How much of a file the kernel reads to find its `#!` line.
const EXEC_HEADER_BYTES: u64 = 256;

/// Why an entry in a script directory must not be executed.
#[derive(Debug, thiserror::Error)]
pub enum UnrunnableScriptReason {
    /// The entry is a placeholder for a directory that cannot be listed.
    #[error("the directory cannot be read: {0}")]
    UnreadableDir(io::Error),
    /// The script's name cannot be used in a unit name.
    #[error("its name may only contain letters, digits, \".\", \"_\", \"-\" and \"@\"")]
    InvalidName,
    /// Root must not run the file.
    #[error(transparent)]
    Untrusted(#[from] UntrustedFileError),
    #[error("it does not begin with \"#!\": add that line, or remove a byte order mark before it")]
    NoInterpreterLine,
    #[error("it has CRLF line endings: convert them to LF")]
    CrlfLineEndings,
    #[error("its interpreter {0:?} does not exist")]
    MissingInterpreter(String),
}

/// A file found in a script directory.
#[derive(Debug)]
pub struct ScriptEntry {
    pub name: String,
    /// The script's path, relative to the root directory.
    pub path: PathBuf,
    /// The program to execute, or why it must not be executed. An error counts as a failure of the
    /// script, because an administrator put it there to be run.
    pub program: Result<PathBuf, UnrunnableScriptReason>,
}

/// Returns the scripts in `dirs` under `root`, sorted by name. Later directories override earlier
/// ones. Backup copies, hidden files and `README` are skipped. An unreadable directory is returned
/// as an entry that cannot be executed.
#[must_use]
pub fn find_scripts(root: &Path, dirs: &[PathBuf]) -> Vec<ScriptEntry> {
    let mut found = BTreeMap::new();
    let mut unreadable = Vec::new();
    for dir in dirs {
        match list_script_names(&root.join(dir)) {
            Ok(names) => {
                found.extend(names.into_iter().map(|name| (name.clone(), dir.join(name))));
            }
            Err(error) => unreadable.push(ScriptEntry {
                name: dir.display().to_string(),
                path: dir.clone(),
                program: Err(UnrunnableScriptReason::UnreadableDir(error)),
            }),
        }
    }
    found.retain(|_, path| !is_script_masked(&root.join(path)));
    let found = found.into_iter().map(|(name, path)| ScriptEntry {
        program: if is_valid_script_name(&name) {
            resolve_runnable_program(root, &path)
        } else {
            Err(UnrunnableScriptReason::InvalidName)
        },
        path,
        name: name.escape_debug().to_string(),
    });
    unreadable.extend(found);
    unreadable
}

/// Checks `path` under `root` like [`resolve_trusted_program`], and also a script's `#!` line.
pub fn resolve_runnable_program(
    root: &Path,
    path: &Path,
) -> Result<PathBuf, UnrunnableScriptReason> {
    let program = resolve_trusted_program(root, path)?;
    let mut header = Vec::new();
    // Root may well run a file that the user of `rebootctl` cannot read.
    if fs::File::open(&program)
        .and_then(|file| file.take(EXEC_HEADER_BYTES).read_to_end(&mut header))
        .is_ok()
    {
        check_interpreter_line(&String::from_utf8_lossy(&header))?;
    }
    Ok(program)
}

/// Finds only the faults that are sure to fail: `#!/usr/bin/perl -w` runs even with CRLF.
fn check_interpreter_line(header: &str) -> Result<(), UnrunnableScriptReason> {
    let Some(line) = header.split('\n').next().and_then(|line| line.strip_prefix("#!")) else {
        let is_binary = header.contains('\0');
        return if is_binary { Ok(()) } else { Err(UnrunnableScriptReason::NoInterpreterLine) };
    };
    let words: Vec<&str> = line.split([' ', '\t']).filter(|word| !word.is_empty()).collect();
    match words[..] {
        [program] | ["/usr/bin/env", program] if program.ends_with('\r') => {
            Err(UnrunnableScriptReason::CrlfLineEndings)
        }
        [program, ..] if Path::new("/").join(program).try_exists().is_ok_and(|exists| !exists) => {
            Err(UnrunnableScriptReason::MissingInterpreter(program.to_owned()))
        }
        _ => Ok(()),
    }
}

fn list_script_names(dir: &Path) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let name = |entry: io::Result<fs::DirEntry>| {
        entry.map(|entry| entry.file_name().to_string_lossy().into_owned())
    };
    let names = entries.map(name).collect::<io::Result<Vec<String>>>()?;
    Ok(names.into_iter().filter(|name| !is_ignored_script_name(name)).collect())
}

/// Returns whether a file is hidden, a backup copy or a README, and so not meant to be executed.
fn is_ignored_script_name(name: &str) -> bool {
    name.starts_with('.')
        || name.contains(".dpkg-")
        || ["README", "README.md", "README.txt"].contains(&name)
        || BACKUP_FILE_SUFFIXES.iter().any(|end| name.ends_with(end))
}

/// Returns whether a script's name can be used as part of a unit name. The configuration test of an instance has an `@`.
fn is_valid_script_name(name: &str) -> bool {
    let good = |byte: u8| byte.is_ascii_alphanumeric() || b"._-@".contains(&byte);
    name.len() <= 100 && name.bytes().all(good)
}

fn is_script_masked(path: &Path) -> bool {
    fs::read_link(path).is_ok_and(|target| target == Path::new("/dev/null"))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    fn create_fixture_file(root: &Path, path: &str, mode: u32) {
        let path = root.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, "#!/bin/sh\n").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
    }

    fn list_health_check_scripts(root: &Path) -> Vec<(String, Result<String, String>)> {
        let prefix = format!("{}/", root.display());
        let short = |text: String| text.replace(&prefix, "");
        let all = find_scripts(root, &crate::scripts::script_search_dirs("health.d"))
            .into_iter()
            .map(|found| {
                let program = found.program.map(|path| short(path.display().to_string()));
                (found.name, program.map_err(|why| short(why.to_string())))
            });
        all.collect()
    }

    #[test]
    fn scripts_are_sorted_and_later_directories_override_earlier_ones() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        assert_eq!(list_health_check_scripts(root), []);
        for path in [
            "usr/lib/lockkeeper/health.d/10-disk",
            "usr/lib/lockkeeper/health.d/20-shop.sh",
            "usr/lib/lockkeeper/health.d/30-old",
            "etc/lockkeeper/health.d/20-shop.sh",
            "etc/lockkeeper/health.d/05-first",
            "run/lockkeeper/health.d/10-disk",
        ] {
            create_fixture_file(root, path, 0o755);
        }
        symlink("/dev/null", root.join("etc/lockkeeper/health.d/30-old")).unwrap();
        let expected = [
            ("05-first", "etc/lockkeeper/health.d/05-first"),
            ("10-disk", "run/lockkeeper/health.d/10-disk"),
            ("20-shop.sh", "etc/lockkeeper/health.d/20-shop.sh"),
        ];
        assert_eq!(
            list_health_check_scripts(root),
            expected.map(|(name, at)| (name.to_owned(), Ok(at.to_owned())))
        );
    }

    #[test]
    fn backup_files_are_skipped_but_unrunnable_scripts_are_listed() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        for name in ["a~", ".a", "a.dpkg-old", "a.dpkg-dist", "a.rpmnew", "a.swp", "README"] {
            create_fixture_file(root, &format!("etc/lockkeeper/health.d/{name}"), 0o755);
        }
        assert_eq!(list_health_check_scripts(root), []);
        for (name, mode) in [("a b", 0o755), ("open", 0o777), ("text", 0o644)] {
            create_fixture_file(root, &format!("etc/lockkeeper/health.d/{name}"), mode);
        }
        fs::create_dir(root.join("etc/lockkeeper/health.d/folder")).unwrap();
        symlink("/nowhere", root.join("etc/lockkeeper/health.d/gone")).unwrap();
        let all = list_health_check_scripts(root);
        let names: Vec<&str> = all.iter().map(|(name, _)| name.as_str()).collect();
        assert_eq!(names, ["a b", "folder", "gone", "open", "text"]);
        let errors: Vec<String> =
            all.into_iter().map(|(_, program)| program.unwrap_err()).collect();
        for (why, part) in
            errors.iter().zip(["letters", "not a file", "No such", "written by others", "not exec"])
        {
            assert!(why.contains(part), "{why}");
        }
    }

    #[test]
    fn unreadable_directory_is_a_failure() {
        let dir = tempfile::tempdir().unwrap();
        create_fixture_file(dir.path(), "etc/lockkeeper/health.d", 0o644);
        let [(name, Err(why))] = &list_health_check_scripts(dir.path())[..] else { panic!() };
        assert!(name == "etc/lockkeeper/health.d" && why.contains("Not a directory"), "{why}");
    }
}
