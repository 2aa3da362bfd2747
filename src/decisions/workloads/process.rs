//! A process as `/proc` shows it, and the name of the program that it runs.

use jiff::{SignedDuration, Timestamp};
use lockkeeper_core::text;

const SHELLS: [&str; 8] = ["sh", "ash", "bash", "dash", "fish", "ksh", "tcsh", "zsh"];
/// Their first operand names the program. Versions are left out, as in `python3.12`.
const INTERPRETERS: [&str; 10] =
    ["dotnet", "java", "lua", "mono", "node", "nodejs", "perl", "php", "python", "ruby"];
/// These options are followed by code, which may hold secrets.
const INLINE_CODE: [&str; 6] = ["-c", "-e", "-E", "-r", "-lc", "-ec"];
/// They only wait for another command, or pass its output on.
const WRAPPERS: [&str; 13] = [
    "cat", "chronic", "flock", "grep", "logger", "runuser", "setsid", "su", "sudo", "tee", "time",
    "timeout", "ts",
];
const MAX_PATH_CHARS: usize = 200;
const BOOT: SignedDuration = SignedDuration::from_mins(2);

#[derive(Clone, Debug, Default)]
pub struct Process {
    pub pid: u32,
    pub parent: u32,
    /// The id of its process group.
    pub group: u32,
    /// The group that is in the foreground of its terminal, if it has one.
    pub foreground: Option<u32>,
    /// The kernel's short name for the process.
    pub name: String,
    pub command: Vec<String>,
    /// Empty if it is unknown, or belongs to a container.
    pub executable: String,
    /// The working directory.
    pub directory: String,
    /// It has executed no program since its fork.
    pub is_fork: bool,
    /// The name of its real user, or the id.
    pub user: String,
    /// Root's own; a setuid program that a user has started is not.
    pub is_root: bool,
    pub started: Timestamp,
    pub unit: Option<String>,
    /// The last part of its cgroup's path.
    pub cgroup: String,
}

impl Process {
    pub(crate) fn is_sshd(&self) -> bool {
        self.name.starts_with("sshd")
    }

    pub(crate) fn is_rebootctl(&self) -> bool {
        self.name == "rebootctl"
    }

    pub(crate) fn waits_for_cycle(&self) -> bool {
        let is_flag = |word: &String| word.starts_with("--wait") || word.starts_with("--timeout");
        self.is_rebootctl()
            && (self.command.get(1).is_some_and(|verb| verb == "run" || verb == "wait")
                || self.command.iter().any(is_flag))
    }

    /// Returns the executable's file name without a version.
    pub(crate) fn tool(&self) -> &str {
        file_stem(&self.executable)
    }

    pub(crate) fn is_shell(&self) -> bool {
        SHELLS.contains(&self.tool())
    }

    /// Returns the script or module that a shell or an interpreter runs.
    pub(crate) fn script(&self) -> Option<String> {
        if !SHELLS.iter().chain(&INTERPRETERS).any(|name| *name == self.tool()) {
            return None;
        }
        // A program that sets its own title has only one word.
        let words: Vec<&str> = match &self.command[..] {
            [title] => title.split_whitespace().collect(),
            words => words.iter().map(String::as_str).collect(),
        };
        let (first, rest) = words.split_first()?;
        if !SHELLS.iter().chain(&INTERPRETERS).any(|name| *name == file_stem(first)) {
            return Some(first.trim_end_matches(':').to_owned());
        }
        let at =
            rest.iter().position(|word| !word.starts_with('-') || INLINE_CODE.contains(word))?;
        match rest[at] {
            option if option.starts_with('-') => None,
            word if word.starts_with('/') || rest[..at].contains(&"-m") => Some(word.to_owned()),
            word => Some(format!(
                "{}/{}",
                self.directory.trim_end_matches('/'),
                word.trim_start_matches("./")
            )),
        }
    }

    /// Returns what tells the program from others across restarts: its script, or else its executable.
    #[must_use]
    pub fn program_path(&self) -> String {
        let path = self.script().unwrap_or_else(|| self.executable.clone());
        text::sanitize_and_truncate_line(&path, MAX_PATH_CHARS)
    }

    pub(crate) fn has_started_with_boot<'a>(
        &self,
        all: impl IntoIterator<Item = &'a Self>,
    ) -> bool {
        all.into_iter()
            .any(|init| init.pid == 1 && self.started.duration_since(init.started) <= BOOT)
    }

    /// Returns whether it only reads commands, or serves another one.
    pub(crate) fn is_wrapper(&self) -> bool {
        WRAPPERS.contains(&self.tool()) || (self.is_shell() && self.script().is_none())
    }
}

/// A login shell has a dash before its name.
fn file_stem(path: &str) -> &str {
    let name = path.rsplit('/').next().unwrap_or(path).trim_start_matches('-');
    name.trim_end_matches(|letter: char| letter.is_ascii_digit() || letter == '.')
}

/// Returns `first` and its descendants, parents first.
pub(crate) fn process_tree<'a>(first: &'a Process, all: &'a [Process]) -> Vec<&'a Process> {
    let (mut tree, mut next) = (vec![first], 0);
    // The scan is not atomic, so reused ids could form a loop.
    while let Some(parent) = tree.get(next).map(|process| process.pid).filter(|_| next < all.len())
    {
        tree.extend(all.iter().filter(|process| process.parent == parent));
        next += 1;
    }
    tree
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn path_of(executable: &str, command: Vec<String>) -> String {
        let (executable, directory) = (executable.to_owned(), "/srv".to_owned());
        Process { command, executable, directory, ..Process::default() }.program_path()
    }

    #[test]
    fn a_program_is_named_by_its_script_and_never_by_inline_code() {
        for (executable, command, expected) in [
            ("/usr/bin/redis-server", "redis-server|--requirepass|secret", "/usr/bin/redis-server"),
            ("/usr/bin/python3.11", "python3|-u|./bot.py|--token|secret", "/srv/bot.py"),
            ("/usr/bin/python3.11", "python3|-m|celery|worker", "celery"),
            ("/usr/bin/python3.11", "python3|-c|connect('secret')", "/usr/bin/python3.11"),
            ("/usr/bin/python3.11", "gunicorn: master [shop]", "gunicorn"),
            ("/usr/bin/node", "node /opt/app.js", "/opt/app.js"),
            ("/usr/lib/jvm/17/bin/java", "java|-Xmx1g|-jar|game.jar", "/srv/game.jar"),
            ("/usr/bin/dash", "/bin/sh|/opt/loop", "/opt/loop"),
            ("/usr/bin/bash", "-bash", "/usr/bin/bash"),
        ] {
            assert_eq!(
                path_of(executable, command.split('|').map(str::to_owned).collect()),
                expected
            );
        }
    }

    proptest! {
        #[test]
        fn any_command_line_gives_one_line(command in prop::collection::vec("(node|-m|-c|.{0,300}|\\s+)", 0..4)) {
            let path = path_of("/usr/bin/node", command);
            prop_assert!(path.chars().count() <= MAX_PATH_CHARS && !path.contains(char::is_control));
        }
    }
}
