//! The `lockkeeper-executor` binary, the privileged half of lockkeeper. Without arguments it runs
//! the D-Bus service; its subcommands are the main processes of transient units, such as package
//! transactions.

use std::{
    io::{self, Write as _},
    path::Path,
    process::ExitCode,
    time::Duration,
};

use anyhow::{Context as _, bail};
use lockkeeper_api::PROBE_NOT_RUN;
use lockkeeper_config::{
    self as config,
    settings::{Services, Settings, Workloads},
};
use lockkeeper_core::{
    digest::is_sha256,
    error::chain,
    images::{Name, Retry},
    packages::plan::PlanId,
    reboot::stale::Mode,
};
use lockkeeper_executor::{
    Context, Rules,
    packages::{at_boot, old_kernels, repair, run},
    serve,
    workloads::{as_user, network_probe},
};
use lockkeeper_host::layout::{EXECUTOR_STATE, Layout};
use lockkeeper_images::{image_plan::Verb, slots::Slots};
use lockkeeper_logging as logging;
use lockkeeper_packages::{
    apt::way_back,
    plans::{Outcome, Way},
};
use lockkeeper_systemd::Systemd;
use tokio::signal::unix::{SignalKind, signal};

/// The root directory under which configuration files are looked up.
const ROOT: &str = "/";
/// The timeout for a call to systemd, logind or the bus.
const ANSWER: Duration = Duration::from_secs(60);

fn main() -> ExitCode {
    if let Err(error) = logging::init() {
        eprintln!("lockkeeper-executor: {}", chain(&error));
        return ExitCode::from(2);
    }
    let args: Vec<String> = std::env::args().skip(1).collect();
    match run(&args) {
        Ok(()) => ExitCode::SUCCESS,
        // Print the error instead of logging it, because the caller reads standard error.
        Err(error) if args.first().is_some_and(|verb| verb == network_probe::VERB) => {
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
        ["slots", ref verb @ ..] => runtime.block_on(slots(verb)),
        [] => runtime.block_on(serve()),
        [verb, plan] if verb == Way::There.verb() => {
            runtime.block_on(transact(&PlanId::parse(plan)?, Way::There))
        }
        [verb, plan] if verb == Way::Back.verb() => {
            runtime.block_on(transact(&PlanId::parse(plan)?, Way::Back))
        }
        [network_probe::VERB, probe, ref root @ ..] if root.len() < 2 => {
            Err(network_probe::exec(probe, root.first().unwrap_or(&ROOT)))
                .context("cannot start rebootctl")
        }
        [verb] if verb == lockkeeper_systemd::as_user::VERB => {
            Ok(runtime.block_on(as_user::main())?)
        }
        [way_back::VERB, plan] => {
            Ok(runtime.block_on(way_back::save_here(&layout(), &PlanId::parse(plan)?))?)
        }
        [repair::VERB] => Ok(runtime.block_on(repair::main(&layout(), lock_wait()))?),
        [old_kernels::VERB] => Ok(runtime.block_on(old_kernels::main(&layout(), lock_wait()))?),
        ["link-update"] => Ok(at_boot::link(&layout())?),
        ["unlink-update"] => Ok(at_boot::unlink(&layout())?),
        ["system-update"] => Ok(runtime.block_on(at_boot::main(&layout(), lock_wait()))?),
        _ => bail!(
            "usage: lockkeeper-executor [run-apply PLAN | run-undo PLAN | save-packages PLAN | run-repair | run-old-kernels | \
             system-update | link-update | unlink-update | as-user | ask PROBE | slots VERB] (started by D-Bus and systemd)"
        ),
    }
}

/// Runs a `rebootctl slots` subcommand as root. Prints text, or JSON for `list`.
async fn slots(verb: &[&str]) -> anyhow::Result<()> {
    if !rustix::process::geteuid().is_root() {
        bail!("managing image slots requires root");
    }
    let loaded = config::load(ROOT.as_ref());
    let settings = loaded.map_err(|errors| anyhow::anyhow!("{errors}")).map(|found| found.settings);
    if let [word, image] = *verb
        && let Some(verb) = Verb::parse(word)
        && is_sha256(image)
    {
        // Only starting a trial needs a valid configuration. A trial in progress must be able to
        // finish even if the configuration has become invalid.
        let settings = if verb == Verb::Try { settings? } else { settings.unwrap_or_default() };
        writeln!(io::stdout(), "{}", verb.carry_out(settings, image).await?)?;
        return Ok(());
    }
    let settings = settings?;
    let follows = settings.channel.is_some();
    let slots = Slots::new(settings.slots);
    let (verb, again) = match verb {
        [rest @ .., "--again"] => (rest, Retry::Allow),
        all => (all, Retry::Refuse),
    };
    let name = |text: &str| Name::parse(text).with_context(|| format!("there is no slot {text}"));
    let said = match *verb {
        ["list"] => serde_json::to_string(&slots.look()?)?,
        ["plan"] => slots.plan().await?,
        ["adopt"] => slots.adopt().await?,
        ["abandon"] => {
            slots.unload(None).await?;
            slots.abandon().await?
        }
        ["stage", file, sha256] => slots.stage(file.as_ref(), sha256, again).await?,
        ["try", ref slot @ ..] if slot.len() < 2 => {
            let slot = slot.first().map(|slot| name(slot)).transpose()?;
            let said = slots.arm(slot, again)?;
            slots.load().await?.unwrap_or(said)
        }
        ["offer", ..] if follows => {
            bail!("cannot offer a slot: this machine follows a channel, which decides what it runs ([channel])")
        }
        ["offer"] => slots.offer(None)?,
        ["offer", slot] => slots.offer(Some(name(slot)?))?,
        ["withdraw"] => slots.withdraw()?,
        ["confirm"] => slots.confirm()?,
        ["leave"] => {
            slots.unload(None).await?;
            slots.leave()?
        }
        ["lacks", plan] => slots.write_lacks(&PlanId::parse(plan)?)?,
        ["take", plan] => slots.take(&PlanId::parse(plan)?, io::stdin().lock()).await?,
        _ => bail!("unknown slots subcommand"),
    };
    writeln!(io::stdout(), "{said}")?;
    Ok(())
}

async fn serve() -> anyhow::Result<()> {
    let bus = zbus::connection::Builder::system().method_timeout(ANSWER).build().await;
    let bus = bus.context("cannot reach the system bus")?;
    let mut stop = signal(SignalKind::terminate())?;
    let state = Path::new(EXECUTOR_STATE);
    let (workloads, services) = settings();
    let context = Context::new(state, Systemd::new(bus.clone()), Vec::new(), ROOT.as_ref());
    let context = context.with_services(services).with_workloads(workloads);
    let stop = async move {
        stop.recv().await;
    };
    serve::serve(&bus, context, serve::callers(), serve::IDLE, stop).await?;
    Ok(())
}

/// Returns the `[workloads]` and `[services]` settings. If the configuration is unreadable, returns
/// cautious defaults under which nothing is ignored, stopped or restarted.
fn settings() -> (Workloads, Services) {
    match config::load(ROOT.as_ref()) {
        Ok(loaded) => (loaded.settings.workloads, loaded.settings.services),
        Err(errors) => {
            tracing::warn!("cannot read the configuration, so no workload is ignored and no service is restarted: {errors}");
            let Settings { workloads, services, .. } = Settings::default();
            (workloads, Services { restart: Mode::List, ..services })
        }
    }
}

async fn transact(plan: &PlanId, way: Way) -> anyhow::Result<()> {
    match run::main(&layout(), plan, way, lock_wait()).await? {
        Outcome::Complete => Ok(()),
        Outcome::Refused { reason } => bail!("plan {} was refused: {reason}", plan.short()),
        Outcome::Failed { reason } => bail!("plan {} failed: {reason}", plan.short()),
    }
}

fn layout() -> Layout {
    Layout::system(Path::new(EXECUTOR_STATE))
}

fn lock_wait() -> Duration {
    Rules::packages_or_default(ROOT.as_ref()).lock_wait
}
