//! The `lockkeeper-hub` binary: serves the reboot lock over the FleetLock protocol, and optionally
//! the fleet's status page. Its subcommands set that up, and look after it.

use std::{
    io::{self, Write as _},
    panic,
    path::PathBuf,
    process::ExitCode,
    sync::Arc,
};

use anyhow::Context as _;
use clap::Parser;
use lockkeeper_config::{
    ConfigErrors, INVALID_CONFIG_EXIT_CODE,
    hub::{self, HubLockStoreKind, HubSettings},
};
use lockkeeper_core::error::format_error_chain;
use lockkeeper_host::{accounts::UnixCredentials, node};
use lockkeeper_hub::{
    CachedFleetReader, FleetLockRequestHandler, HubServer, ListenerService, QueueTimingPolicy,
    ReloadableSecrets, ServerLimits,
    background::{send_test_notifications, spawn_background_tasks},
    console::spawn_console,
    database, end_of_caution,
    init::InitError,
    manage::cli::{HubCommand, run_hub_command},
    open_configured_lock_store,
    store_watch::spawn_store_watch,
};
use lockkeeper_logging as logging;
use lockkeeper_named_files as named_files;
use sd_notify::NotifyState;
use tokio::signal::unix::{SignalKind, signal};
use tracing::{error, info, warn};

/// Few, so that visitors cannot use up the file descriptors that the lock needs.
const PAGE_CONNECTIONS: usize = 128;

/// Serves the reboot lock over FleetLock, to clients such as Zincati and lockkeeper's own agents.
#[derive(Debug, Parser)]
#[command(version, args_conflicts_with_subcommands = true)]
struct HubArgs {
    #[command(subcommand)]
    command: Option<HubCommand>,
    /// The configuration file.
    #[arg(long, default_value = hub::HUB_CONFIG_PATH)]
    config: PathBuf,
    /// Check the configuration and the files it refers to, report any problems, and exit.
    #[arg(long)]
    check_config: bool,
    /// Send a test message to every configured notification target, and exit.
    #[arg(long, conflicts_with = "check_config")]
    notify_test: bool,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let mut args = HubArgs::parse();
    if let Some(command) = args.command.take() {
        let Err(error) = Box::pin(run_command(command)).await else { return ExitCode::SUCCESS };
        eprintln!("lockkeeper-hub: {error:#}");
        return match error.downcast_ref::<InitError>() {
            Some(InitError::Config(_)) => ExitCode::from(INVALID_CONFIG_EXIT_CODE),
            _ => ExitCode::FAILURE,
        };
    }
    if let Err(error) = logging::init_logging() {
        eprintln!("lockkeeper-hub: {}", format_error_chain(&error));
        return ExitCode::FAILURE;
    }
    match run_hub(&args).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if error.is::<ConfigErrors>() => {
            eprintln!("{error}");
            ExitCode::from(INVALID_CONFIG_EXIT_CODE)
        }
        Err(error) => {
            error!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

async fn run_command(command: HubCommand) -> anyhow::Result<()> {
    anyhow::ensure!(
        rustix::process::geteuid().is_root(),
        "permission denied: this command needs root"
    );
    let text = run_hub_command(command, is_stdout_the_journal()).await?;
    Ok(io::stdout().write_all(text.as_bytes())?)
}

/// A service's child processes inherit the variable even if their output is redirected, so it is
/// compared with the stream (systemd.exec(5)).
fn is_stdout_the_journal() -> bool {
    let Some(journal) = std::env::var_os("JOURNAL_STREAM") else { return false };
    rustix::fs::fstat(io::stdout())
        .is_ok_and(|out| journal == format!("{}:{}", out.st_dev, out.st_ino).as_str())
}

async fn run_hub(args: &HubArgs) -> anyhow::Result<()> {
    let hub = hub::load_hub_settings(&args.config)?;
    let secrets = Arc::new(ReloadableSecrets::load(&args.config, &hub)?);
    if args.notify_test {
        return send_test_notification(&hub).await;
    }
    if args.check_config {
        check_configured_files_readable(args, &hub)?;
        eprintln!("{} is valid", args.config.display());
        return Ok(());
    }
    warn_about_insecure_settings(&hub);
    let store = with_database_corruption_hint(&hub, || open_configured_lock_store(&hub))?;
    let handler = FleetLockRequestHandler::new(store.clone(), QueueTimingPolicy::from_config(&hub))
        .with_outbox(hub.notification_outbox_path())
        .cautious_until(end_of_caution(&hub, &store).await);
    let handler = Arc::new(handler);
    let server = HubServer::bind(
        hub.listen,
        ListenerService::Lock(Arc::clone(&handler)),
        secrets.for_lock(),
        lock_limits(),
    );
    let server = server.with_context(|| format!("cannot listen at {}", hub.listen))?;
    spawn_background_tasks(&hub, &store);
    spawn_store_watch(Arc::clone(&handler), secrets.for_lock());
    if let Err(error) = spawn_console(&hub, Arc::clone(&handler), Arc::clone(&secrets)) {
        warn!(
            "the hub's commands cannot reach it: no socket beside {}: {error}",
            hub.embedded_path.display()
        );
    }
    if let Some(view) = &hub.view {
        let limits = ServerLimits { max_connections: PAGE_CONNECTIONS, ..ServerLimits::default() };
        let page = HubServer::bind(
            view.listen,
            CachedFleetReader::new(handler, &hub),
            secrets.for_page(),
            limits,
        );
        let page = page.with_context(|| format!("cannot listen at {}", view.listen))?;
        info!("serving the page at {}", page.local_addr()?);
        tokio::spawn(page.serve_until_stopped(std::future::pending()));
    }
    let (mut stop, mut interrupt) =
        (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let reloads = tokio::spawn(reload_secrets_on_sighup(secrets, signal(SignalKind::hangup())?));
    info!("serving FleetLock at {}", server.local_addr()?);
    notify_systemd(NotifyState::Ready);
    server
        .serve_until_stopped(async {
            tokio::select! {
                _ = stop.recv() => {}
                _ = interrupt.recv() => {}
            }
            notify_systemd(NotifyState::Stopping);
        })
        .await;
    reloads.abort();
    Ok(())
}

/// Checks that the hub's user can read the files that the installed configuration refers to.
fn check_configured_files_readable(args: &HubArgs, hub: &HubSettings) -> anyhow::Result<()> {
    let user = UnixCredentials::from_account(named_files::HUB_SERVICE.user);
    let Some(user) = user.filter(|_| args.config == *hub::HUB_CONFIG_PATH) else { return Ok(()) };
    match named_files::find_hub_file_problems(&args.config, hub, &user) {
        Ok(problems) => anyhow::ensure!(problems.is_empty(), problems.join("\n")),
        Err(_) => {
            eprintln!("note: whether the hub can read its files was not tested; run this as root");
        }
    }
    Ok(())
}

async fn send_test_notification(hub: &HubSettings) -> anyhow::Result<()> {
    let tested = send_test_notifications(hub, &node::host_name()?).await?;
    for result in &tested {
        eprintln!("{result}");
    }
    anyhow::ensure!(tested.iter().all(|one| one.error.is_none()), "not every message was sent");
    Ok(())
}

/// Opens the lock store with `open`. A corrupt embedded database can cause a panic there, so a
/// temporary panic hook logs the file's path and how to recover.
fn with_database_corruption_hint<T>(hub: &HubSettings, open: impl FnOnce() -> T) -> T {
    if hub.store == HubLockStoreKind::Etcd {
        return open();
    }
    let (path, default_hook) = (hub.embedded_path.clone(), Arc::new(panic::take_hook()));
    let next_hook = Arc::clone(&default_hook);
    panic::set_hook(Box::new(move |info| {
        error!("{}", database::corruption_message(&path));
        next_hook(info);
    }));
    let opened = open();
    panic::set_hook(Box::new(move |info| default_hook(info)));
    opened
}

/// Keeps the lock's connections within the process's limit of open files.
fn lock_limits() -> ServerLimits {
    let files = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    let files = files.and_then(|files| usize::try_from(files).ok()).unwrap_or(usize::MAX);
    let limits = ServerLimits::default();
    let max_connections =
        files.saturating_sub(2 * PAGE_CONNECTIONS).clamp(2, limits.max_connections);
    ServerLimits { max_connections, ..limits }
}

async fn reload_secrets_on_sighup(
    secrets: Arc<ReloadableSecrets>,
    mut hangup: tokio::signal::unix::Signal,
) {
    while hangup.recv().await.is_some() {
        if let Err(error) = secrets.reload() {
            error!(
                "reload failed, keeping the previous certificates and tokens: {}",
                format_error_chain(&error)
            );
        }
    }
}

fn warn_about_insecure_settings(hub: &HubSettings) {
    let requires_token = hub.token_file.is_some() || hub.join_token_file.is_some();
    let guarded =
        requires_token || hub.tls.as_ref().is_some_and(|tls| tls.client_ca_file.is_some());
    if !guarded && !hub.listen.ip().is_loopback() {
        warn!(
            "anyone who can reach {} can take lock slots: neither a token nor a client CA is configured",
            hub.listen
        );
    }
    if hub.page_tls().is_none()
        && hub.view.as_ref().is_some_and(|view| !view.listen.ip().is_loopback())
    {
        warn!("viewers' tokens are sent in the clear: there is no [tls]");
    }
    let has_tokens = requires_token || hub.admin_token_file.is_some();
    if has_tokens && hub.tls.is_none() && !hub.listen.ip().is_loopback() {
        warn!("tokens are sent in the clear: there is no [tls]");
    }
}

/// Sends a state notification to systemd, if the hub runs under it.
fn notify_systemd(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::debug!("cannot notify systemd: {error}");
    }
}
