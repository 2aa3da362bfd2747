//! The hub's HTTP server: accepts connections, performs the TLS handshake, and shuts down
//! gracefully.

use std::{future::Future, io, net::SocketAddr, sync::Arc, time::Duration};

use hyper::{server::conn::http1, service::service_fn};
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    server::graceful::GracefulShutdown,
};
use lockkeeper_core::text::{DurationPrecision, format_duration};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpSocket, TcpStream},
    sync::watch,
    time::{sleep, timeout},
};
use tracing::{debug, warn};

use super::{
    connections::{Connection, Connections},
    handler::FleetLockRequestHandler,
    http,
    secrets::ListenerSecrets,
    view::{self, CachedFleetReader},
};

/// The connections that the kernel holds while the hub is busy, as at the start of a window.
const LISTEN_BACKLOG: u32 = 4096;

/// The connection limit and timeouts of a hub listener.
#[derive(Clone, Copy, Debug)]
pub struct ServerLimits {
    /// Maximum number of concurrent connections; a further one displaces an idle one.
    pub max_connections: usize,
    /// The timeout for each of the TLS handshake, a request's headers (also those of the next
    /// request on a keep-alive connection) and its body.
    pub read_timeout: Duration,
    /// How long requests in progress may take to finish when the hub shuts down.
    pub shutdown_timeout: Duration,
}

impl Default for ServerLimits {
    fn default() -> Self {
        Self {
            max_connections: 2048,
            read_timeout: Duration::from_secs(30),
            shutdown_timeout: Duration::from_secs(10),
        }
    }
}

/// The service that a hub listener provides.
#[derive(Clone, Debug)]
pub enum ListenerService {
    /// The FleetLock API.
    Lock(Arc<FleetLockRequestHandler>),
    /// The web page and the fleet's metrics.
    View(Arc<CachedFleetReader>),
}

impl From<FleetLockRequestHandler> for ListenerService {
    fn from(handler: FleetLockRequestHandler) -> Self {
        Self::Lock(Arc::new(handler))
    }
}

impl From<CachedFleetReader> for ListenerService {
    fn from(viewer: CachedFleetReader) -> Self {
        Self::View(Arc::new(viewer))
    }
}

/// One listening socket of the hub, with the service that it provides.
#[derive(Debug)]
pub struct HubServer {
    listener: TcpListener,
    site: ListenerService,
    secrets: watch::Receiver<Arc<ListenerSecrets>>,
    limits: ServerLimits,
}

impl HubServer {
    /// Listens at `address`. `secrets` may change on reload; each request is checked against the
    /// latest value.
    pub fn bind(
        address: SocketAddr,
        site: impl Into<ListenerService>,
        secrets: watch::Receiver<Arc<ListenerSecrets>>,
        limits: ServerLimits,
    ) -> io::Result<Self> {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        let listener = socket.listen(LISTEN_BACKLOG)?;
        Ok(Self { listener, site: site.into(), secrets, limits })
    }

    /// Returns the local address that the server listens on.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Serves until `stop` completes, then stops accepting connections and lets requests in
    /// progress finish.
    pub async fn serve_until_stopped(self, stop: impl Future<Output = ()>) {
        let connections = Connections::new(self.limits.max_connections);
        let graceful = GracefulShutdown::new();
        let mut stop = std::pin::pin!(stop);
        let mut follow_store = Box::pin(async {
            match &self.site {
                ListenerService::Lock(handler) => handler.follow_store().await,
                ListenerService::View(viewer) => viewer.follow_trend().await,
            }
        });
        loop {
            let accepted = tokio::select! {
                accepted = self.accept(&connections) => accepted,
                never = &mut follow_store => match never {},
                () = &mut stop => break,
            };
            match accepted {
                Ok((stream, connection)) => self.spawn_connection(stream, connection, &graceful),
                Err(error) => {
                    // Most likely out of file descriptors; give other connections time to finish.
                    warn!("cannot accept a connection: {error}");
                    sleep(Duration::from_millis(100)).await;
                }
            }
        }
        drop(follow_store);
        drop(self.listener);
        if let ListenerService::Lock(handler) = &self.site {
            handler.room.close();
        }
        if timeout(self.limits.shutdown_timeout, graceful.shutdown()).await.is_err() {
            warn!("some requests did not finish before the shutdown timeout");
        }
    }

    async fn accept(&self, connections: &Arc<Connections>) -> io::Result<(TcpStream, Connection)> {
        let (stream, from) = self.listener.accept().await?;
        Ok((stream, connections.add(from.ip()).await))
    }

    fn spawn_connection(
        &self,
        stream: TcpStream,
        connection: Connection,
        graceful: &GracefulShutdown,
    ) {
        // A lock request and its response are one small packet each, so disable Nagle's algorithm.
        let _ = stream.set_nodelay(true);
        let (site, secrets) = (self.site.clone(), self.secrets.clone());
        let at_accept = Arc::clone(&secrets.borrow());
        let (read_timeout, watcher) = (self.limits.read_timeout, graceful.watcher());
        let connection = Arc::new(connection);
        let limits = (Arc::clone(&connection), read_timeout);
        let serve = async move {
            let Some(tls) = at_accept.tls.clone() else {
                return Box::pin(serve_connection(
                    stream, site, at_accept, secrets, limits, watcher,
                ))
                .await;
            };
            match timeout(read_timeout, tls.accept(stream)).await {
                Ok(Ok(stream)) => {
                    Box::pin(serve_connection(stream, site, at_accept, secrets, limits, watcher))
                        .await;
                }
                Ok(Err(error)) => debug!("TLS handshake failed: {error}"),
                Err(_) => {
                    debug!(
                        "TLS handshake timed out after {}",
                        format_duration(read_timeout, DurationPrecision::Exact)
                    );
                }
            }
        };
        // Box the future: a tokio task is an aligned allocation, which glibc reuses badly. Large
        // tasks leave a hole in the heap next to each record that the hub keeps.
        tokio::spawn(Box::pin(async move {
            tokio::select! {
                () = serve => {}
                () = connection.wait_until_displaced() => debug!("closed an idle connection to make room"),
            }
        }));
    }
}

async fn serve_connection<S>(
    stream: S,
    site: ListenerService,
    at_accept: Arc<ListenerSecrets>,
    secrets: watch::Receiver<Arc<ListenerSecrets>>,
    (connection, read_timeout): (Arc<Connection>, Duration),
    watcher: hyper_util::server::graceful::Watcher,
) where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let service = service_fn(move |request| {
        let (site, secrets) = (site.clone(), Arc::clone(&secrets.borrow()));
        let connection = Arc::clone(&connection);
        let trusted = secrets.trusts_handshake_of(&at_accept);
        async move {
            if !trusted {
                // An error closes the connection, which forces the client into a new TLS handshake.
                return Err(io::Error::other("the TLS settings have changed"));
            }
            Ok(match site {
                ListenerService::Lock(handler) => {
                    Box::pin(http::serve_fleetlock_request(
                        &handler,
                        &secrets,
                        (&connection, read_timeout),
                        request,
                    ))
                    .await
                }
                ListenerService::View(viewer) => {
                    Box::pin(view::serve_page_or_metrics(
                        &viewer,
                        &secrets,
                        (&connection, read_timeout),
                        request,
                    ))
                    .await
                }
            })
        }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(read_timeout)
        .max_buf_size(64 * 1024)
        .serve_connection(TokioIo::new(stream), service);
    if let Err(error) = watcher.watch(connection).await {
        debug!("connection closed with an error: {error}");
    }
}
