//! `rebootctl hooks`: lists the administrator's hooks for each point of an update, reports those
//! that cannot be run, and enables and disables the shipped drains.

use std::{fmt::Write as _, path::Path};

use lockkeeper_config::{
    self as config,
    settings::{HookSettings, Settings},
};
use lockkeeper_core::{cycle::hook::HookPoint, text::sanitize_to_one_line};
use lockkeeper_doctor::{DoctorFinding, FindingSeverity, drains::HalfLinkedDrain, has_trouble};
use lockkeeper_systemd::scripts::{self, ScriptEntry};
use serde::Serialize;

use crate::{
    drains::{ShippedDrain, find_half_linked_drains, read_hook_warnings},
    error::CliError,
    hooks_args::{HooksAction, HooksArgs},
    output::{OutputFormat, print_json, print_text},
    render::format_table,
};

/// An entry of `rebootctl hooks`: a hook, or a misplaced file or directory in `hooks.d`.
#[derive(Debug, Serialize)]
pub struct HookListEntry {
    /// The hook point, such as `pre-lock`; empty for a misplaced entry.
    pub point: String,
    pub name: String,
    /// Path of the hook's file.
    pub file: String,
    /// The hook is killed after this many seconds.
    pub timeout_secs: u64,
    /// Whether a failure of the hook is ignored.
    pub advisory: bool,
    /// Why the hook cannot be run, if it cannot.
    pub problem: Option<String>,
}

/// The JSON document that `hooks --json` prints.
#[derive(Debug, Serialize)]
struct HookListJson {
    schema: u32,
    hooks: Vec<HookListEntry>,
    half_linked: Vec<HalfLinkedDrain>,
    warnings: Vec<String>,
}

pub async fn run_hooks_command(args: &HooksArgs) -> Result<u8, CliError> {
    let (output, root) = (OutputFormat { json: args.json }, args.config_root.as_path());
    let mut note = String::new();
    let (name, points, change, no_change) = match &args.action {
        None => return list_hooks(output, root),
        Some(HooksAction::Enable { name }) => {
            let hook = ShippedDrain::find(root, name)?;
            let points = hook.enable()?;
            // The check also makes a cluster's hook remember the members.
            if let Some(answer) = hook.run_query("check").await {
                note = sanitize_to_one_line(answer.error_output().trim()) + "\n";
            }
            (name, points, "linked", "is already enabled")
        }
        Some(HooksAction::Disable { name }) => {
            (name, ShippedDrain::find(root, name)?.disable()?, "unlinked", "is not enabled")
        }
    };
    if points.is_empty() {
        return output.print_change(false, &format!("{name} {no_change}\n{note}"));
    }
    let points: Vec<&str> = points.into_iter().map(HookPoint::name).collect();
    output.print_change(true, &format!("{change} {name} at {}\n{note}", points.join(", ")))
}

/// Lists the hooks under `root`. Returns exit code 1 if a hook cannot be run, or if a shipped drain
/// is never undone.
fn list_hooks(output: OutputFormat, root: &Path) -> Result<u8, CliError> {
    let settings = config::load_config(root)?.settings;
    let hooks = find_hooks(root, &settings.hooks);
    let half_linked = find_half_linked_drains(root);
    let warnings = read_hook_warnings(root);
    let findings: Vec<DoctorFinding> = half_linked.iter().map(HalfLinkedDrain::diagnose).collect();
    let code = u8::from(has_trouble(&findings) || hooks.iter().any(|hook| hook.problem.is_some()));
    if output.json {
        print_json(&HookListJson { schema: 1, hooks, half_linked, warnings })?;
    } else {
        let mut text = format_hooks(&hooks);
        for finding in &findings {
            let is_trouble = finding.severity == FindingSeverity::Trouble;
            let label = if is_trouble { "TROUBLE" } else { "warning" };
            let _ = writeln!(text, "{label}: {}; run: {}", finding.text, finding.commands.concat());
        }
        for warning in &warnings {
            let _ = writeln!(text, "warning: {warning}");
        }
        print_text(&text)?;
    }
    Ok(code)
}

fn format_hooks(hooks: &[HookListEntry]) -> String {
    if hooks.is_empty() {
        return "no hooks: to add one, put it into /etc/lockkeeper/hooks.d/POINT\n".to_owned();
    }
    let rows = hooks.iter().map(|hook| {
        let point = if hook.point.is_empty() { "-" } else { &hook.point };
        let runs = match &hook.problem {
            Some(why) => format!("CANNOT RUN: {why}"),
            None if hook.advisory => "advisory: failures are ignored".to_owned(),
            None => format!("up to {} s", hook.timeout_secs),
        };
        [point, &hook.name, &hook.file, &runs].map(str::to_owned)
    });
    format_table(["POINT", "HOOK", "FILE", "RUNS"], rows)
}

/// Returns a message for each hook that cannot be run, except advisory hooks, whose failure does
/// not affect an update.
pub(crate) fn unrunnable_hooks(root: &Path, settings: Option<&Settings>) -> Vec<String> {
    let settings = settings.map_or_else(|| Settings::default().hooks, |all| all.hooks.clone());
    let mandatory = find_hooks(root, &settings).into_iter().filter(|hook| !hook.advisory);
    mandatory
        .filter_map(|HookListEntry { file, problem, .. }| {
            Some(format!("{file} cannot be run: {}", problem?))
        })
        .collect()
}

fn find_hooks(root: &Path, settings: &HookSettings) -> Vec<HookListEntry> {
    let at_points = HookPoint::ALL.into_iter().flat_map(|point| {
        let point_name = point.name();
        let found = scripts::find_scripts(
            root,
            &scripts::script_search_dirs(&format!("hooks.d/{point_name}")),
        );
        found.into_iter().map(move |ScriptEntry { name, path, program }| {
            let full = format!("{point_name}/{name}");
            HookListEntry {
                point: point_name.to_owned(),
                file: root.join(path).display().to_string(),
                timeout_secs: settings.timeout_for(&full).as_secs(),
                advisory: !point.is_enforced() || settings.is_advisory(&full),
                problem: program.err().map(|why| why.to_string()),
                name,
            }
        })
    });
    // Entries of `hooks.d` that are not the directory of a hook point are never run.
    let misplaced =
        scripts::find_scripts(root, &scripts::script_search_dirs("hooks.d")).into_iter();
    let misplaced =
        misplaced.filter(|found| HookPoint::from_name(&found.name).is_none()).map(|found| {
            HookListEntry {
                point: String::new(),
                name: found.name,
                file: root.join(found.path).display().to_string(),
                timeout_secs: 0,
                advisory: false,
                problem: Some(format!(
                    "nothing runs here; put the hook into the directory of its point: {}",
                    HookPoint::ALL.map(HookPoint::name).join(", ")
                )),
            }
        });
    at_points.chain(misplaced).collect()
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt as _};

    use super::*;

    #[test]
    fn hooks_are_listed_with_their_point_and_problem() {
        let dir = tempfile::tempdir().unwrap();
        for (path, mode) in [
            ("pre-lock/10-backup", 0o755),
            ("pre-apply/20-drain", 0o644),
            ("on-failure/mail", 0o644),
            ("pre-boot/30-old", 0o755),
        ] {
            let path = dir.path().join("etc/lockkeeper/hooks.d").join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, "#!/bin/sh\n").unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        }
        let hooks = find_hooks(dir.path(), &Settings::default().hooks);
        let seen: Vec<(&str, &str, bool)> = hooks
            .iter()
            .map(|hook| (hook.point.as_str(), hook.name.as_str(), hook.problem.is_some()))
            .collect();
        let expected = [
            ("pre-lock", "10-backup", false),
            ("pre-apply", "20-drain", true),
            ("on-failure", "mail", true),
            ("", "pre-boot", true),
        ];
        assert_eq!(seen, expected);
        let problems = unrunnable_hooks(dir.path(), None);
        assert_eq!(
            problems.len(),
            2,
            "an on-failure hook that cannot run does not block updates: {problems:?}"
        );
        assert!(
            problems[0].contains("20-drain") && problems[0].contains("not exec"),
            "{problems:?}"
        );
        assert!(problems[1].contains("pre-boot cannot be run: nothing runs here"), "{problems:?}");
    }
}
