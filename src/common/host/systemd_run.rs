//! Builds the arguments for running a command in a transient unit with `systemd-run`.

use std::{
    ffi::{OsStr, OsString},
    process::Command,
    time::Duration,
};

/// Returns the `systemd-run` arguments that run `command` with its environment and working
/// directory, and stop it after `limit`.
pub fn systemd_run_arguments(command: &Command, limit: Duration) -> Vec<OsString> {
    let option = |name: &str, value: &OsStr| [OsStr::new(name), value].join(OsStr::new("="));
    let mut all = Vec::from(["--quiet", "--collect", "--pipe", "--wait"].map(OsString::from));
    all.push(format!("--property=RuntimeMaxSec={}", limit.as_secs()).into());
    all.extend(
        command.get_envs().filter_map(|(key, value)| {
            Some(option("--setenv", &[key, value?].join(OsStr::new("="))))
        }),
    );
    all.extend(command.get_current_dir().map(|dir| option("--working-directory", dir.as_os_str())));
    all.extend([OsString::from("--"), command.get_program().to_owned()]);
    // systemd expands a dollar sign unless it is doubled.
    all.extend(command.get_args().map(|text| text.to_string_lossy().replace('$', "$$").into()));
    all
}
