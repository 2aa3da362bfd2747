//! The hub's HTTP server: accepts connections, performs the TLS handshake, and shuts down
//! gracefully.

use std::{future::Future, io, net::SocketAddr, sync::Arc, time::Duration};

use hyper::{server::conn::http1, service::service_fn};
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    server::graceful::GracefulShutdown,
};
use lockkeeper_core::text::{Precision, duration};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream},
    sync::{OwnedSemaphorePermit, Semaphore, watch},
    time::{sleep, timeout},
};
use tracing::{debug, warn};

use super::{
    handler::Handler,
    http,
    secrets::Secrets,
    view::{self, Viewer},
};

/// The connection limit and timeouts of a hub listener.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum number of concurrent connections; further ones wait to be accepted.
    pub connections: usize,
    /// The timeout for each of the TLS handshake, a request's headers (also those of the next
    /// request on a keep-alive connection) and its body.
    pub patience: Duration,
    /// How long requests in progress may take to finish when the hub shuts down.
    pub farewell: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: 1024,
            patience: Duration::from_secs(30),
            farewell: Duration::from_secs(10),
        }
    }
}

/// The service that a hub listener provides.
#[derive(Clone, Debug)]
pub enum Site {
    /// The FleetLock API.
    Lock(Arc<Handler>),
    /// The read-only web page and the fleet's metrics.
    View(Arc<Viewer>),
}

impl From<Handler> for Site {
    fn from(handler: Handler) -> Self {
        Self::Lock(Arc::new(handler))
    }
}

impl From<Viewer> for Site {
    fn from(viewer: Viewer) -> Self {
        Self::View(Arc::new(viewer))
    }
}

/// One listening socket of the hub, with the service that it provides.
#[derive(Debug)]
pub struct Server {
    listener: TcpListener,
    site: Site,
    secrets: watch::Receiver<Arc<Secrets>>,
    limits: Limits,
}

impl Server {
    /// Listens at `address`. `secrets` may change on reload; each request is checked against the
    /// latest value.
    pub async fn bind(
        address: SocketAddr,
        site: impl Into<Site>,
        secrets: watch::Receiver<Arc<Secrets>>,
        limits: Limits,
    ) -> io::Result<Self> {
        let listener = TcpListener::bind(address).await?;
        Ok(Self { listener, site: site.into(), secrets, limits })
    }

    /// Returns the local address that the server listens on.
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Serves until `stop` completes, then stops accepting connections and lets requests in
    /// progress finish.
    pub async fn run(self, stop: impl Future<Output = ()>) {
        let places = Arc::new(Semaphore::new(self.limits.connections));
        let graceful = GracefulShutdown::new();
        let mut stop = std::pin::pin!(stop);
        loop {
            let accepted = tokio::select! {
                accepted = self.accept(&places) => accepted,
                () = &mut stop => break,
            };
            match accepted {
                Ok((stream, place)) => self.welcome(stream, place, &graceful),
                Err(error) => {
                    // Most likely out of file descriptors; give other connections time to finish.
                    warn!("cannot accept a connection: {error}");
                    sleep(Duration::from_millis(100)).await;
                }
            }
        }
        drop(self.listener);
        if timeout(self.limits.farewell, graceful.shutdown()).await.is_err() {
            warn!("some requests did not finish before the shutdown timeout");
        }
    }

    async fn accept(
        &self,
        places: &Arc<Semaphore>,
    ) -> io::Result<(TcpStream, OwnedSemaphorePermit)> {
        let place = Arc::clone(places).acquire_owned().await.map_err(io::Error::other)?;
        let (stream, _from) = self.listener.accept().await?;
        Ok((stream, place))
    }

    fn welcome(&self, stream: TcpStream, place: OwnedSemaphorePermit, graceful: &GracefulShutdown) {
        // A lock request and its response are one small packet each, so disable Nagle's algorithm.
        let _ = stream.set_nodelay(true);
        let (site, secrets) = (self.site.clone(), self.secrets.clone());
        let at_accept = Arc::clone(&secrets.borrow());
        let (patience, watcher) = (self.limits.patience, graceful.watcher());
        // Box the future: a tokio task is an aligned allocation, which glibc reuses badly. Large
        // tasks leave a hole in the heap next to each record that the hub keeps.
        tokio::spawn(Box::pin(async move {
            let _place = place;
            let Some(tls) = at_accept.tls.clone() else {
                return converse(stream, site, at_accept, secrets, patience, watcher).await;
            };
            match timeout(patience, tls.accept(stream)).await {
                Ok(Ok(stream)) => {
                    converse(stream, site, at_accept, secrets, patience, watcher).await;
                }
                Ok(Err(error)) => debug!("TLS handshake failed: {error}"),
                Err(_) => {
                    debug!("TLS handshake timed out after {}", duration(patience, Precision::Exact));
                }
            }
        }));
    }
}

async fn converse<S>(
    stream: S,
    site: Site,
    at_accept: Arc<Secrets>,
    secrets: watch::Receiver<Arc<Secrets>>,
    patience: Duration,
    watcher: hyper_util::server::graceful::Watcher,
) where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let service = service_fn(move |request| {
        let (site, secrets) = (site.clone(), Arc::clone(&secrets.borrow()));
        let trusted = secrets.trusts_handshake_of(&at_accept);
        async move {
            if !trusted {
                // An error closes the connection, which forces the client into a new TLS handshake.
                return Err(io::Error::other("the TLS settings have changed"));
            }
            Ok(match site {
                Site::Lock(handler) => {
                    Box::pin(http::serve(handler, secrets, patience, request)).await
                }
                Site::View(viewer) => {
                    Box::pin(view::serve(&viewer, &secrets, request.into_parts().0)).await
                }
            })
        }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(patience)
        .max_buf_size(64 * 1024)
        .serve_connection(TokioIo::new(stream), service);
    if let Err(error) = watcher.watch(connection).await {
        debug!("connection closed with an error: {error}");
    }
}
