//! The `lockkeeper-hub` binary: serves the reboot lock over the FleetLock protocol, and optionally
//! the fleet's status page.

use std::{panic, path::PathBuf, process::ExitCode, sync::Arc};

use anyhow::Context as _;
use clap::Parser;
use lockkeeper_config::{
    ConfigErrors, EXIT_CODE,
    hub::{self, Hub, Store},
};
use lockkeeper_core::error::chain;
use lockkeeper_host::{accounts::Credentials, node};
use lockkeeper_hub::{
    Handler, Limits, Rules, Secrets, Server, Viewer, database, store,
    watch::{courier, start},
};
use lockkeeper_logging as logging;
use lockkeeper_named_files as named_files;
use sd_notify::NotifyState;
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::watch,
};
use tracing::{error, info, warn};

/// Serves the reboot lock over FleetLock, to clients such as Zincati and lockkeeper's own agents.
#[derive(Debug, Parser)]
#[command(version)]
struct Args {
    /// The configuration file.
    #[arg(long, default_value = hub::FILE)]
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
    let args = Args::parse();
    if let Err(error) = logging::init() {
        eprintln!("lockkeeper-hub: {}", chain(&error));
        return ExitCode::FAILURE;
    }
    match run(&args).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if error.is::<ConfigErrors>() => {
            eprintln!("{error}");
            ExitCode::from(EXIT_CODE)
        }
        Err(error) => {
            error!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

async fn run(args: &Args) -> anyhow::Result<()> {
    let hub = hub::load(&args.config)?;
    let secrets = Secrets::load(&hub)?;
    let viewers = Secrets::of_viewers(&hub, &secrets)?;
    if args.notify_test {
        return notify_test(&hub).await;
    }
    if args.check_config {
        check_files(args, &hub)?;
        eprintln!("{} is valid", args.config.display());
        return Ok(());
    }
    warn_of_open_doors(&hub);
    let (publish, seen) = watch::channel(Arc::new(secrets));
    let (publish_viewers, viewers) = watch::channel(Arc::new(viewers));
    let store = explained(&hub, store(&hub)).await?;
    let handler = Handler::new(store.clone(), Rules::of(&hub)).sending(hub.outbox());
    let server = Server::bind(hub.listen, handler, seen, Limits::default()).await;
    let server = server.with_context(|| format!("cannot listen at {}", hub.listen))?;
    start(&hub, &store);
    if let Some(view) = &hub.view {
        // Limit connections to the status page, so that visitors cannot use up the file descriptors
        // that the lock needs.
        let limits = Limits { connections: 128, ..Limits::default() };
        let page =
            Server::bind(view.listen, Viewer::new(store, hub.outbox()), viewers, limits).await;
        let page = page.with_context(|| format!("cannot listen at {}", view.listen))?;
        info!("serving the page at {}", page.address()?);
        tokio::spawn(page.run(std::future::pending()));
    }
    let (mut stop, mut interrupt) =
        (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let reloads = tokio::spawn(reload(
        args.config.clone(),
        hub,
        [publish, publish_viewers],
        signal(SignalKind::hangup())?,
    ));
    info!("serving FleetLock at {}", server.address()?);
    notify(NotifyState::Ready);
    server
        .run(async {
            tokio::select! {
                _ = stop.recv() => {}
                _ = interrupt.recv() => {}
            }
            notify(NotifyState::Stopping);
        })
        .await;
    reloads.abort();
    Ok(())
}

/// Checks that the hub's user can read the files that the installed configuration refers to.
fn check_files(args: &Args, hub: &Hub) -> anyhow::Result<()> {
    let user = Credentials::of_account(named_files::HUB.user);
    let Some(user) = user.filter(|_| args.config == *hub::FILE) else { return Ok(()) };
    match named_files::hub_problems(&args.config, hub, &user) {
        Ok(problems) => anyhow::ensure!(problems.is_empty(), problems.join("\n")),
        Err(_) => {
            eprintln!("note: whether the hub can read its files was not tested; run this as root");
        }
    }
    Ok(())
}

async fn notify_test(hub: &Hub) -> anyhow::Result<()> {
    let tested = courier(hub).test(&node::name()?).await?;
    for one in &tested {
        eprintln!("{one}");
    }
    anyhow::ensure!(tested.iter().all(|one| one.error.is_none()), "not every message was sent");
    Ok(())
}

/// Awaits the opening of the lock store. A corrupt embedded database can cause a panic there, so a
/// temporary panic hook logs the file's path and how to recover.
async fn explained<T>(hub: &Hub, opening: impl Future<Output = T>) -> T {
    if hub.store == Store::Etcd {
        return opening.await;
    }
    let (path, usual) = (hub.embedded_path.clone(), Arc::new(panic::take_hook()));
    let then = Arc::clone(&usual);
    panic::set_hook(Box::new(move |what| {
        error!("{}", database::damaged(&path));
        then(what);
    }));
    let opened = opening.await;
    panic::set_hook(Box::new(move |what| usual(what)));
    opened
}

/// Reloads certificates and tokens on each SIGHUP. Other configuration changes need a restart.
async fn reload(
    config: PathBuf,
    running: Hub,
    [publish, publish_viewers]: [watch::Sender<Arc<Secrets>>; 2],
    mut hangup: tokio::signal::unix::Signal,
) {
    while hangup.recv().await.is_some() {
        let read = hub::load(&config).map_err(anyhow::Error::from);
        let secrets = |hub: Hub| {
            let lock = Secrets::load(&hub)?;
            // The status page keeps its address until a restart, so it must also keep the access
            // settings for that address.
            let view = running.view.clone();
            Ok((Secrets::of_viewers(&Hub { view, ..hub }, &lock)?, lock))
        };
        match read.and_then(secrets) {
            Ok((viewers, secrets)) => {
                publish_viewers.send_replace(Arc::new(viewers));
                publish.send_replace(Arc::new(secrets));
                info!("reloaded certificates and tokens");
            }
            Err(error) => error!("reload failed, keeping the previous certificates and tokens: {error:#}"),
        }
    }
}

fn warn_of_open_doors(hub: &Hub) {
    let guarded = hub.token_file.is_some()
        || hub.tls.as_ref().is_some_and(|tls| tls.client_ca_file.is_some());
    if !guarded && !hub.listen.ip().is_loopback() {
        warn!(
            "anyone who can reach {} can take lock slots: neither a token nor a client CA is configured",
            hub.listen
        );
    }
    if hub.tls.is_none() && hub.view.as_ref().is_some_and(|view| !view.listen.ip().is_loopback()) {
        warn!("viewers' tokens are sent in the clear: there is no [tls]");
    }
    if hub.token_file.is_some() && hub.tls.is_none() && !hub.listen.ip().is_loopback() {
        warn!("tokens are sent in the clear: there is no [tls]");
    }
}

/// Sends a state notification to systemd, if the hub runs under it.
fn notify(what: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[what]) {
        tracing::debug!("cannot notify systemd: {error}");
    }
}
