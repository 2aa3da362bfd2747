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
use lockkeeper_api::PROBE_NOT_RUN;
use lockkeeper_config::{
    self as config,
    settings::{ServiceRestartSettings, Settings, WorkloadSettings},
};
use lockkeeper_core::{
    digest::is_sha256,
    error::chain,
    images::{FailedImagePolicy, SlotName},
    packages::plan::PlanId,
    reboot::stale::StaleRestartMode,
};
use lockkeeper_executor::{
    ExecutorContext, UpdateSettings,
    baseline::helper,
    packages::{at_boot, old_kernels, repair, transaction},
    serve,
    workloads::{as_user, network_probe},
};
use lockkeeper_host::layout::{EXECUTOR_STATE_DIR, Layout};
use lockkeeper_images::{image_plan::TrialCommand, slots::ImageSlots};
use lockkeeper_logging as logging;
use lockkeeper_packages::{
    apt::saved_packages,
    plans::{Direction, TransactionOutcome},
};
use lockkeeper_systemd::Systemd;
use tokio::signal::unix::{SignalKind, signal};

/// The root directory under which configuration files are looked up.
const CONFIG_ROOT: &str = "/";
/// The timeout for a call to systemd, logind or the bus.
const DBUS_TIMEOUT: Duration = Duration::from_secs(60);

fn main() -> ExitCode {
    if let Err(error) = logging::init() {
        eprintln!("lockkeeper-executor: {}", chain(&error));
        return ExitCode::from(2);
    }
    let args: Vec<String> = std::env::args().skip(1).collect();
    match run(&args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) if args.first().is_some_and(|verb| verb == helper::CONNECT_SUBCOMMAND) => {
            ExitCode::from(helper::EXIT_NO_ANSWER)
        }
        // Print the error instead of logging it, because the caller reads standard error.
        Err(error) if args.first().is_some_and(|verb| verb == network_probe::SUBCOMMAND) => {
            eprintln!("{error:#}");
            ExitCode::from(PROBE_NOT_RUN)
        }
        Err(error) if args.first().is_some_and(|verb| verb == "slots") => {
            eprintln!("{error:#}");
            ExitCode::FAILURE
        }
        Err(error) => {
            tracing::error!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(args: &[String]) -> anyhow::Result<()> {
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    match args[..] {
        ["slots", ref verb @ ..] => runtime.block_on(run_slots_command(verb)),
        [] => runtime.block_on(serve()),
        [verb, plan] if verb == Direction::Apply.subcommand() => {
            runtime.block_on(run_transaction(&PlanId::parse(plan)?, Direction::Apply))
        }
        [verb, plan] if verb == Direction::Rollback.subcommand() => {
            runtime.block_on(run_transaction(&PlanId::parse(plan)?, Direction::Rollback))
        }
        [network_probe::SUBCOMMAND, probe, ref root @ ..] if root.len() < 2 => {
            Err(network_probe::exec_rebootctl_probe(probe, root.first().unwrap_or(&CONFIG_ROOT)))
                .context("cannot start rebootctl")
        }
        [verb] if verb == as_user::SUBCOMMAND => Ok(runtime.block_on(as_user::main())?),
        [helper::SUBCOMMAND] => Ok(runtime.block_on(helper::main())?),
        [helper::CONNECT_SUBCOMMAND] => Ok(()),
        [helper::CONNECT_SUBCOMMAND, address] => {
            ensure!(runtime.block_on(helper::is_answering(address.parse()?)), "no answer");
            Ok(())
        }
        [saved_packages::SAVE_SUBCOMMAND, plan] => {
            Ok(runtime
                .block_on(saved_packages::save_in_process(&layout(), &PlanId::parse(plan)?))?)
        }
        [repair::SUBCOMMAND] => Ok(runtime.block_on(repair::main(&layout(), lock_wait()))?),
        [old_kernels::SUBCOMMAND] => {
            Ok(runtime.block_on(old_kernels::main(&layout(), lock_wait()))?)
        }
        ["link-update"] => Ok(at_boot::create_update_link(&layout())?),
        ["unlink-update"] => Ok(at_boot::remove_update_link(&layout())?),
        ["system-update"] => Ok(runtime.block_on(at_boot::main(&layout(), lock_wait()))?),
        _ => bail!(
            "usage: lockkeeper-executor [run-apply PLAN | run-undo PLAN | save-packages PLAN | run-repair | run-old-kernels | \
             system-update | link-update | unlink-update | as-user | ask PROBE | inspect-network | connect [ADDRESS] | slots VERB] (started by D-Bus and systemd)"
        ),
    }
}

/// Runs a `rebootctl slots` subcommand as root. Prints text, or JSON for `list`.
async fn run_slots_command(verb: &[&str]) -> anyhow::Result<()> {
    if !rustix::process::geteuid().is_root() {
        bail!("managing image slots requires root");
    }
    let loaded = config::load(CONFIG_ROOT.as_ref());
    let settings = loaded.map_err(|errors| anyhow::anyhow!("{errors}")).map(|found| found.settings);
    if let [word, image] = *verb
        && let Some(verb) = TrialCommand::parse(word)
        && is_sha256(image)
    {
        // Only starting a trial needs a valid configuration. A trial in progress must be able to
        // finish even if the configuration has become invalid.
        let settings =
            if verb == TrialCommand::Arm { settings? } else { settings.unwrap_or_default() };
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
        |text: &str| SlotName::parse(text).with_context(|| format!("there is no slot {text}"));
    let output = match *verb {
        ["list"] => serde_json::to_string(&slots.report()?)?,
        ["plan"] => slots.describe_adoption().await?,
        ["adopt"] => slots.adopt().await?,
        ["abandon"] => {
            slots.unload_kexec(None).await?;
            slots.abandon().await?
        }
        ["stage", file, sha256] => slots.stage(file.as_ref(), sha256, retry).await?,
        ["try", ref slot @ ..] if slot.len() < 2 => {
            let slot = slot.first().map(|slot| name(slot)).transpose()?;
            let output = slots.arm(slot, retry)?;
            slots.load_for_kexec().await?.unwrap_or(output)
        }
        ["offer", ..] if has_channel => {
            bail!(
                "cannot offer a slot: this machine follows a channel, which decides what it runs ([channel])"
            )
        }
        ["offer"] => slots.offer(None)?,
        ["offer", slot] => slots.offer(Some(name(slot)?))?,
        ["withdraw"] => slots.withdraw_offer()?,
        ["confirm"] => slots.confirm()?,
        ["leave"] => {
            slots.unload_kexec(None).await?;
            slots.leave()?
        }
        ["lacks", plan] => slots.write_missing_chunks(&PlanId::parse(plan)?)?,
        ["take", plan] => slots.receive_image(&PlanId::parse(plan)?, io::stdin().lock()).await?,
        _ => bail!("unknown slots subcommand"),
    };
    writeln!(io::stdout(), "{output}")?;
    Ok(())
}

async fn serve() -> anyhow::Result<()> {
    let bus = zbus::connection::Builder::system().method_timeout(DBUS_TIMEOUT).build().await;
    let bus = bus.context("cannot reach the system bus")?;
    let mut stop = signal(SignalKind::terminate())?;
    let state = Path::new(EXECUTOR_STATE_DIR);
    let (workloads, services) = load_workload_settings();
    let context =
        ExecutorContext::new(state, Systemd::new(bus.clone()), Vec::new(), CONFIG_ROOT.as_ref());
    let context = context.with_services(services).with_workloads(workloads);
    let stop = async move {
        stop.recv().await;
    };
    serve::serve(&bus, context, serve::allowed_uids(), serve::IDLE_TIMEOUT, stop).await?;
    Ok(())
}

/// Returns the `[workloads]` and `[services]` settings. If the configuration is unreadable, returns
/// cautious defaults under which nothing is ignored, stopped or restarted.
fn load_workload_settings() -> (WorkloadSettings, ServiceRestartSettings) {
    match config::load(CONFIG_ROOT.as_ref()) {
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

async fn run_transaction(plan: &PlanId, direction: Direction) -> anyhow::Result<()> {
    match transaction::main(&layout(), plan, direction, lock_wait()).await? {
        TransactionOutcome::Complete => Ok(()),
        TransactionOutcome::Refused { reason } => {
            bail!("plan {} was refused: {reason}", plan.short())
        }
        TransactionOutcome::Failed { reason } => bail!("plan {} failed: {reason}", plan.short()),
    }
}

fn layout() -> Layout {
    Layout::system(Path::new(EXECUTOR_STATE_DIR))
}

fn lock_wait() -> Duration {
    UpdateSettings::packages_or_default(CONFIG_ROOT.as_ref()).lock_wait
}
