//! The `lockkeeper-executor` binary, the privileged half of lockkeeper. Without arguments it runs
//! the D-Bus service; its subcommands are the main processes of transient units, such as package
//! transactions.

use std::{
    io::{self, Write as _},
    path::Path,
    process::ExitCode,
    time::Duration,
};

use anyhow::{Context as _, bail, ensure};
use lockkeeper_api::PROBE_NOT_RUN_EXIT_CODE;
use lockkeeper_apt::{rollback::service_data, saved_packages};
use lockkeeper_config::{
    self as config,
    settings::{ServiceRestartSettings, Settings, WorkloadSettings},
};
use lockkeeper_core::{
    digest::is_sha256, error::format_error_chain, packages::plan::PlanId,
    reboot::stale::StaleRestartMode,
};
use lockkeeper_executor::{
    ExecutorContext, UpdateSettings,
    baseline::firewall,
    container_images::projects,
    packages::{at_boot, old_kernels, repair, space, transaction},
    reboot::kernel_trial::helper::{self as kernel_helper, HelperVerb, KERNEL_SUBCOMMAND},
    serve,
    workloads::{as_user, network_probe},
};
use lockkeeper_host::layout::{EXECUTOR_STATE_DIR, SystemPathLayout};
use lockkeeper_image_slots::{FailedImagePolicy, ImageSlotName};
use lockkeeper_images::{image_plan::ImageTrialCommand, slots::ImageSlots};
use lockkeeper_inspect::network;
use lockkeeper_logging as logging;
use lockkeeper_packages::plans::{TransactionDirection, TransactionOutcome};
use lockkeeper_systemd::Systemd;
use tokio::signal::unix::{SignalKind, signal};

/// The root directory under which configuration files are looked up.
const CONFIG_ROOT: &str = "/";
/// The timeout for a call to systemd, logind or the bus.
const DBUS_TIMEOUT: Duration = Duration::from_secs(60);
/// A rollback must not wait for a bus or a logind that the update has broken.
const INHIBITOR_TIMEOUT: Duration = Duration::from_secs(3);

fn main() -> ExitCode {
    if let Err(error) = logging::init_logging() {
        eprintln!("lockkeeper-executor: {}", format_error_chain(&error));
        return ExitCode::from(2);
    }
    let args: Vec<String> = std::env::args().skip(1).collect();
    if let [verb, plan, unit] = &args[..]
        && verb == service_data::CHECK_DATA_SUBCOMMAND
        && let Ok(plan) = PlanId::parse(plan)
    {
        return check_service_data(&plan, unit);
    }
    let Err(error) = dispatch_subcommand(&args) else { return ExitCode::SUCCESS };
    match args.first().map(String::as_str) {
        Some(network::CONTAINER_CONNECT_TEST_SUBCOMMAND) => {
            ExitCode::from(network::EXIT_ADDRESS_NOT_ANSWERING)
        }
        // Print the error instead of logging it, because the caller reads standard error.
        Some(network_probe::NETWORK_PROBE_SUBCOMMAND) => {
            eprintln!("{error:#}");
            ExitCode::from(PROBE_NOT_RUN_EXIT_CODE)
        }
        Some("slots" | projects::APPROVE_SUBCOMMAND) => {
            eprintln!("{error:#}");
            ExitCode::FAILURE
        }
        _ => {
            tracing::error!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

fn check_service_data(plan: &PlanId, unit: &str) -> ExitCode {
    let displaced = service_data::check_before_start(&system_path_layout(), plan, unit);
    if displaced.is_empty() {
        return ExitCode::SUCCESS;
    }
    tracing::error!("{unit} is not started: {}", displaced.join("; "));
    ExitCode::from(service_data::DATA_DISPLACED_EXIT_CODE)
}

fn dispatch_subcommand(args: &[String]) -> anyhow::Result<()> {
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    match args[..] {
        ["slots", ref verb @ ..] => runtime.block_on(run_image_slots_command(verb)),
        [] => runtime.block_on(serve_dbus()),
        [projects::APPROVE_SUBCOMMAND, directory, ref digest @ ..] if digest.len() < 2 => {
            runtime.block_on(approve_projects(directory, digest.first().copied()))
        }
        [service_data::SAMPLE_DATA_SUBCOMMAND, plan, unit] => {
            Ok(service_data::sample_after_stop(&system_path_layout(), &PlanId::parse(plan)?, unit)?)
        }
        [projects::READER_SUBCOMMAND] => Ok(projects::read_files()?),
        [verb, plan] if verb == TransactionDirection::Apply.executor_subcommand() => {
            runtime.block_on(run_package_transaction(plan, TransactionDirection::Apply))
        }
        [verb, plan] if verb == TransactionDirection::Rollback.executor_subcommand() => {
            runtime.block_on(run_package_transaction(plan, TransactionDirection::Rollback))
        }
        [network_probe::NETWORK_PROBE_SUBCOMMAND, probe, ref root @ ..] if root.len() < 2 => {
            Err(network_probe::exec_rebootctl_probe(probe, root.first().unwrap_or(&CONFIG_ROOT)))
                .context("cannot start rebootctl")
        }
        [verb] if verb == as_user::USER_HELPER_SUBCOMMAND => Ok(runtime.block_on(as_user::main())?),
        [network::INSPECT_NETWORK_SUBCOMMAND] => Ok(runtime.block_on(network::main())?),
        [firewall::INSPECT_FIREWALL_SUBCOMMAND] => Ok(runtime.block_on(firewall::main())?),
        [network::CONTAINER_CONNECT_TEST_SUBCOMMAND] => Ok(()),
        [network::CONTAINER_CONNECT_TEST_SUBCOMMAND, address] => {
            ensure!(
                runtime.block_on(network::is_address_answering_tcp(address.parse()?)),
                "no answer"
            );
            Ok(())
        }
        [saved_packages::SAVE_PREVIOUS_VERSIONS_SUBCOMMAND, plan] => {
            Ok(runtime.block_on(saved_packages::save_previous_versions_in_process(
                &system_path_layout(),
                &PlanId::parse(plan)?,
            ))?)
        }
        [repair::DPKG_REPAIR_SUBCOMMAND] => Ok(runtime
            .block_on(repair::main(&system_path_layout(), package_manager_lock_timeout()))?),
        [old_kernels::REMOVE_OLD_KERNELS_SUBCOMMAND] => Ok(runtime
            .block_on(old_kernels::main(&system_path_layout(), package_manager_lock_timeout()))?),
        [KERNEL_SUBCOMMAND, verb] => {
            let verb = HelperVerb::parse(verb).context("unknown kernel subcommand")?;
            Ok(runtime.block_on(kernel_helper::main(&system_path_layout(), verb))?)
        }
        [space::FREE_ALL_SPACE_SUBCOMMAND] => Ok(space::free_all_space(&system_path_layout())?),
        ["link-update"] => Ok(at_boot::create_update_link(&system_path_layout())?),
        ["unlink-update"] => Ok(at_boot::remove_update_link(&system_path_layout())?),
        ["system-update"] => Ok(runtime
            .block_on(at_boot::main(&system_path_layout(), package_manager_lock_timeout()))?),
        _ => bail!(
            "usage: lockkeeper-executor [run-apply PLAN | run-undo PLAN | save-packages PLAN | check-data PLAN UNIT | run-repair | run-old-kernels | \
             system-update | free-space | link-update | unlink-update | as-user | ask PROBE | inspect-network | connect [ADDRESS] | kernel VERB | slots VERB | read-files | approve-project DIRECTORY [DIGEST]] (started by D-Bus and systemd)"
        ),
    }
}

/// Runs a `rebootctl slots` subcommand as root. Prints text, or JSON for `list`.
async fn run_image_slots_command(verb: &[&str]) -> anyhow::Result<()> {
    if !rustix::process::geteuid().is_root() {
        bail!("managing image slots requires root");
    }
    let loaded = config::load_config(CONFIG_ROOT.as_ref());
    let settings = loaded.map_err(|errors| anyhow::anyhow!("{errors}")).map(|found| found.settings);
    if let [word, image] = *verb
        && let Some(verb) = ImageTrialCommand::parse(word)
        && is_sha256(image)
    {
        // Only starting a trial needs a valid configuration. A trial in progress must be able to
        // finish even if the configuration has become invalid.
        let settings =
            if verb == ImageTrialCommand::Arm { settings? } else { settings.unwrap_or_default() };
        writeln!(io::stdout(), "{}", verb.execute(settings, image).await?)?;
        return Ok(());
    }
    let settings = settings?;
    let has_channel = settings.channel.is_some();
    let slots = ImageSlots::new(settings.slots);
    let (verb, retry) = match verb {
        [rest @ .., "--again"] => (rest, FailedImagePolicy::Allow),
        all => (all, FailedImagePolicy::Refuse),
    };
    let name =
        |text: &str| ImageSlotName::parse(text).with_context(|| format!("there is no slot {text}"));
    let output = match *verb {
        ["list"] => serde_json::to_string(&slots.status_report()?)?,
        ["plan"] => slots.describe_adoption().await?,
        ["adopt"] => slots.adopt_machine_for_slots().await?,
        ["abandon"] => {
            slots.unload_kexec_and_cancel_trial(None).await?;
            slots.undo_adoption_and_delete_slots().await?
        }
        ["stage", file, sha256] => slots.stage_image_file(file.as_ref(), sha256, retry).await?,
        ["try", ref slot @ ..] if slot.len() < 2 => {
            let slot = slot.first().map(|slot| name(slot)).transpose()?;
            let output = slots.arm_for_trial_boot(slot, retry)?;
            slots.load_armed_kernel_for_kexec().await?.unwrap_or(output)
        }
        ["offer", ..] if has_channel => {
            bail!(
                "cannot offer a slot: this machine follows a channel, which decides what it runs ([channel])"
            )
        }
        ["offer"] => slots.offer_to_update_cycle(None)?,
        ["offer", slot] => slots.offer_to_update_cycle(Some(name(slot)?))?,
        ["withdraw"] => slots.withdraw_offer()?,
        ["confirm"] => slots.confirm_running_slot()?,
        ["leave"] => {
            slots.unload_kexec_and_cancel_trial(None).await?;
            slots.make_base_system_default()?
        }
        ["lacks", plan] => slots.write_missing_chunks(&PlanId::parse(plan)?)?,
        ["take", plan] => slots.receive_image(&PlanId::parse(plan)?, io::stdin().lock()).await?,
        _ => bail!("unknown slots subcommand"),
    };
    writeln!(io::stdout(), "{output}")?;
    Ok(())
}

async fn connect_system_bus() -> anyhow::Result<zbus::Connection> {
    let bus = zbus::connection::Builder::system().method_timeout(DBUS_TIMEOUT).build().await;
    bus.context("cannot reach the system bus")
}

async fn approve_projects(directory: &str, confirmed: Option<&str>) -> anyhow::Result<()> {
    ensure!(
        rustix::process::geteuid().is_root(),
        "permission denied: only root can approve a project"
    );
    let systemd = Systemd::new(connect_system_bus().await?);
    let context = ExecutorContext::new(
        EXECUTOR_STATE_DIR.as_ref(),
        systemd,
        Vec::new(),
        CONFIG_ROOT.as_ref(),
    );
    let answer = projects::approve_projects(&context, directory, confirmed).await;
    Ok(serde_json::to_writer(io::stdout(), &answer.map_err(anyhow::Error::from_boxed)?)?)
}

async fn serve_dbus() -> anyhow::Result<()> {
    let bus = connect_system_bus().await?;
    let mut stop = signal(SignalKind::terminate())?;
    let state = Path::new(EXECUTOR_STATE_DIR);
    let (workloads, services) = load_workload_settings();
    let context =
        ExecutorContext::new(state, Systemd::new(bus.clone()), Vec::new(), CONFIG_ROOT.as_ref());
    let context = context.with_service_restart_settings(services).with_workload_settings(workloads);
    let stop = async move {
        stop.recv().await;
    };
    serve::serve_dbus_until_idle(&bus, context, serve::allowed_uids(), serve::IDLE_TIMEOUT, stop)
        .await?;
    Ok(())
}

/// Returns the `[workloads]` and `[services]` settings. If the configuration is unreadable, returns
/// cautious defaults under which nothing is ignored, stopped or restarted.
fn load_workload_settings() -> (WorkloadSettings, ServiceRestartSettings) {
    match config::load_config(CONFIG_ROOT.as_ref()) {
        Ok(loaded) => (loaded.settings.workloads, loaded.settings.services),
        Err(errors) => {
            tracing::warn!(
                "cannot read the configuration, so no workload is ignored and no service is restarted: {errors}"
            );
            let Settings { workloads, services, .. } = Settings::default();
            (workloads, ServiceRestartSettings { restart: StaleRestartMode::List, ..services })
        }
    }
}

async fn run_package_transaction(
    plan: &str,
    direction: TransactionDirection,
) -> anyhow::Result<()> {
    let plan = &PlanId::parse(plan)?;
    let inhibit = async {
        Systemd::new(connect_system_bus().await.ok()?).inhibit_sleep("installing packages").await
    };
    let _awake = tokio::time::timeout(INHIBITOR_TIMEOUT, inhibit).await;
    match transaction::main(&system_path_layout(), plan, direction, package_manager_lock_timeout())
        .await?
    {
        TransactionOutcome::Complete => Ok(()),
        TransactionOutcome::Refused { reason } => {
            bail!("plan {} was refused: {reason}", plan.short())
        }
        TransactionOutcome::Failed { reason } => bail!("plan {} failed: {reason}", plan.short()),
    }
}

fn system_path_layout() -> SystemPathLayout {
    SystemPathLayout::for_running_system(Path::new(EXECUTOR_STATE_DIR))
}

fn package_manager_lock_timeout() -> Duration {
    UpdateSettings::package_settings_or_default(CONFIG_ROOT.as_ref()).lock_wait
}
