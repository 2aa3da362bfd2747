//! Runs `rebootctl init` and `rebootctl join`: plans the changes, makes them, and reports.

use std::{
    fmt::Write as _,
    io::{self, IsTerminal as _},
    path::Path,
};

use lockkeeper_api::agent::AgentStatusDoc;
use lockkeeper_config::load_config;
use lockkeeper_core::text::sanitize_to_one_line;
use lockkeeper_doctor::{UnattendedUpgradesActivity, describe_passphrase};
use lockkeeper_fleet::{
    incidents::find_incidents,
    problems::{Problem, ProblemKind},
};
use lockkeeper_host::accounts::UnixCredentials;
use lockkeeper_host::{clock, command::HostCommand, node, state_file};
use lockkeeper_migrate::unattended::{UnattendedConfigTranslation, translate_unattended_options};
use lockkeeper_named_files::AGENT_SERVICE;
use lockkeeper_named_files::find_agent_file_problems;

use super::{
    agent,
    args::{InitArgs, JoinArgs, SetupOptions},
    channel::plan_channel_root,
    hub_tokens,
    install::install_if_needed,
    join::plan_join,
    plan::{Machine, SetupCommand, SetupPlan},
    questions::ask_for_options,
    summary::{describe_check, describe_containers, describe_settings},
};
use crate::{
    commands::{
        admin_store::ADMIN_TOKEN_FILE,
        agent::fetch_own_machine,
        connection::{agent_control_proxy, fetch_local_agent_status},
    },
    drains::find_missing_cluster_hooks,
    error::CliError,
    migrate::unattended,
    neighbours::{self, PODMAN_TIMER},
    output::OutputFormat,
};

const UNCHANGED_NOTE: &str = "nothing was changed";

pub(crate) async fn run_init_command(args: InitArgs) -> Result<u8, CliError> {
    let machine = inspect_machine().await?;
    let has_flags = args.yes || args.options != SetupOptions::default();
    let options = if has_flags || !io::stdin().is_terminal() {
        args.options
    } else {
        ask_for_options(&machine, &mut io::stdin().lock(), &mut io::stderr())
            .map_err(|error| error.with_note(UNCHANGED_NOTE))?
    };
    let plan = Box::pin(plan_setup(&machine, &options, SetupCommand::Init));
    let plan = plan.await.map_err(|error| error.with_note(UNCHANGED_NOTE))?;
    Box::pin(apply_and_report(&machine, &plan, options.json)).await
}

pub(crate) async fn run_join_command(args: JoinArgs) -> Result<u8, CliError> {
    if args.repair {
        require_root()?;
        let (changed, text) = Box::pin(hub_tokens::repair()).await?;
        return OutputFormat { json: args.options.json }.print_change(changed, text);
    }
    let (root, machine) = (Path::new("/"), inspect_machine().await?);
    let plan = Box::pin(async {
        let mut plan = plan_setup(&machine, &args.options, SetupCommand::Join).await?;
        plan_join(root, &args, &machine.config.settings, &mut plan).await?;
        Ok::<_, CliError>(plan)
    });
    let plan = plan.await.map_err(|error| error.with_note(UNCHANGED_NOTE))?;
    Box::pin(apply_and_report(&machine, &plan, args.options.json)).await
}

async fn plan_setup(
    machine: &Machine<'_>,
    options: &SetupOptions,
    command: SetupCommand,
) -> Result<SetupPlan, CliError> {
    let mut plan = machine.plan(options, command)?;
    plan.files.splice(..0, plan_channel_root(options, &plan.config.settings).await?);
    Ok(plan)
}

fn require_root() -> Result<(), CliError> {
    if !rustix::process::geteuid().is_root() {
        let why = "permission denied: setting up a machine needs root";
        return Err(CliError::failed(why));
    }
    Ok(())
}

async fn inspect_machine() -> Result<Machine<'static>, CliError> {
    require_root()?;
    let root = Path::new("/");
    let mut machine = Machine::read(root, translate_active_unattended_upgrades(root).await?)?;
    machine.podman_images = neighbours::images_updated_by_podman(root).await;
    Ok(machine)
}

async fn translate_active_unattended_upgrades(
    root: &Path,
) -> Result<Option<UnattendedConfigTranslation>, CliError> {
    let installed = unattended::detect_unattended_upgrades(root);
    if !installed.program {
        return Ok(None);
    }
    let options = unattended::read_apt_options(None).await;
    let options = options.map_err(CliError::from_error)?;
    let is_active = options.unattended_activity(installed) != UnattendedUpgradesActivity::Inactive;
    Ok(is_active
        .then(|| translate_unattended_options(&options, &unattended::read_upgrade_timer(root))))
}

async fn apply_and_report(
    machine: &Machine<'_>,
    plan: &SetupPlan,
    json: bool,
) -> Result<u8, CliError> {
    // systemd does not run in a chroot, in which an image is built.
    let is_booted = Path::new("/run/systemd/system").is_dir();
    let done = apply_plan(plan, is_booted).await;
    let done = done.map_err(|error| error.with_note("the setup is incomplete"))?;
    let changed = !done.is_empty();
    let mut text = if changed { done } else { "Nothing had to be changed.\n".to_owned() };

    let config = load_config(Path::new("/"))?;
    text.push_str(&describe_settings(&config));
    for left in &plan.left {
        let _ = writeln!(
            text,
            "Not carried over: {}: {}.",
            sanitize_to_one_line(&left.option),
            left.why
        );
    }
    for warning in &plan.warnings {
        let _ = writeln!(text, "Warning: {}.", sanitize_to_one_line(warning));
    }
    if let Some(volume) = &machine.passphrase {
        let _ = writeln!(text, "Warning: {}.", describe_passphrase(volume));
    }
    if machine.has_snap_services && !config.settings.snaps.update {
        text.push_str("Note: snapd restarts the services of snaps at any time; `--snaps lockkeeper` gives them their turn.\n");
    }
    if !machine.podman_images.is_empty() && !plan.replaces_podman_timer {
        text.push_str("Note: Podman updates containers at any time; `--replace-podman-auto-update` gives them their turn.\n");
    }
    if machine.unattended.is_some() && !plan.replaces_unattended {
        text.push_str("Note: unattended-upgrades still installs updates, outside this window.\n");
    }
    if !config.settings.notify.mail_to.is_empty() && !Path::new("/usr/sbin/sendmail").exists() {
        text.push_str("Note: mail needs /usr/sbin/sendmail, which is not installed.\n");
    }
    for name in find_missing_cluster_hooks(Path::new("/")).await {
        let _ = writeln!(
            text,
            "Note: this machine is in a {name} cluster; `rebootctl hooks enable {name}` makes its updates wait for the other members."
        );
    }
    if is_booted {
        text.push_str(&check_for_updates().await?);
    } else {
        text.push_str(
            "systemd is not running, so nothing was checked; the agent starts at boot.\n",
        );
    }
    OutputFormat { json }.print_change(changed, &text)
}

/// Returns a line for each change that was needed.
async fn apply_plan(plan: &SetupPlan, is_booted: bool) -> Result<String, CliError> {
    let mut changes = install_if_needed().await?.unwrap_or_default();
    let user = AGENT_SERVICE.user;
    let (_, agent_gid) = node::uid_and_gid_of_user(user).ok_or_else(|| {
        CliError::Failed(format!("there is no user {user}: reinstall lockkeeper"))
    })?;
    for file in &plan.files {
        if file.write(agent_gid).map_err(|error| CliError::cannot_write(&file.path, &error))? {
            let _ = writeln!(changes, "Wrote {}.", file.path.display());
        }
    }
    for path in plan.obsolete.iter().filter(|path| path.exists()) {
        state_file::remove_state_file(path).map_err(CliError::from_error)?;
        let _ = writeln!(changes, "Removed {}.", path.display());
        if path == Path::new(ADMIN_TOKEN_FILE) {
            changes.push_str("Root on this machine is no longer an administrator of the fleet.\n");
        }
    }
    if agent::enable_agent().await? {
        changes.push_str("Enabled the agent.\n");
    }
    if is_booted && agent::reload_or_start_agent().await.map_err(with_unreadable_files)? {
        changes.push_str("Started the agent.\n");
    }
    // Last, so that an error above does not leave the machine without any updates.
    if plan.replaces_unattended {
        let disabled = unattended::disable_unattended_upgrades(Path::new("/"), None).await;
        disabled.map_err(CliError::from_error)?;
        changes.push_str("Disabled unattended-upgrades, and took over its settings. Removing lockkeeper enables it again.\n");
    }
    if plan.replaces_podman_timer {
        HostCommand::new("systemctl")
            .args(["disable", "--now", PODMAN_TIMER])
            .output()
            .await
            .map_err(CliError::from_error)?;
        let _ = writeln!(changes, "Disabled {PODMAN_TIMER}, and took over its images.");
    }
    Ok(changes)
}

/// Adds the files that the agent cannot read to its `error`. Root can read them, so the plan was valid.
fn with_unreadable_files(error: CliError) -> CliError {
    let (config, agent) =
        (load_config(Path::new("/")), UnixCredentials::from_account(AGENT_SERVICE.user));
    let problems = config
        .ok()
        .zip(agent)
        .and_then(|(config, agent)| find_agent_file_problems(&config, &agent).ok());
    problems.iter().flatten().fold(error, |error, problem| error.with_note(problem))
}

async fn mention_containers() -> Option<String> {
    let outlook =
        agent_control_proxy().await.ok()?.predict_reboot_impact().await.ok()?.parse().ok()?;
    describe_containers(&outlook, &lockkeeper_config::load_config(Path::new("/")).ok()?.settings)
}

/// Runs a check, and describes its result and what the agent does next. A failed check is no error:
/// the machine is set up, and the agent tries again.
async fn check_for_updates() -> Result<String, CliError> {
    if io::stderr().is_terminal() {
        eprintln!("Checking for updates, and downloading them...");
    }
    let mut text = match agent_control_proxy().await?.check_and_stage_updates().await {
        Ok(response) => describe_check(&response.parse()?),
        Err(error) => format!("No result of a check for updates: {}\n", CliError::from(error)),
    };
    text.extend(mention_containers().await);
    let status = fetch_local_agent_status().await?;
    if let Some(problem) = &status.config_problem {
        let _ = writeln!(text, "Not in effect yet: {problem}");
    }
    if let Some(error) = status.locks.iter().find_map(|lock| lock.error.as_ref()) {
        let why = sanitize_to_one_line(&error.text);
        let _ = writeln!(text, "The agent cannot read the lock: {why}");
    }
    let _ = writeln!(text, "Maintenance window: {}", status.window);
    let _ = writeln!(text, "Now: {}", sanitize_to_one_line(&status.verdict.text));
    text.extend(mention_missing_channel(status).await);
    Ok(text)
}

async fn mention_missing_channel(status: AgentStatusDoc) -> Option<String> {
    let fleet = fetch_own_machine(status).await?.as_fleet();
    let incidents = find_incidents(&fleet, clock::wall_clock_now(), None);
    let is_meant = |problem: &Problem<'_>| problem.kind == ProblemKind::NoChannel;
    let incident = incidents.iter().find(|incident| incident.causes.iter().any(is_meant))?;
    Some(format!("Warning: this machine {}. {}\n", incident.describe(1).first()?, incident.step))
}
