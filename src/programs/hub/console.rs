//! The socket through which the hub's own commands reach the running hub. It is in the state directory,
//! so only root and the hub's user can connect, and it works whatever tokens and TLS the hub has.
//!
//! A request is JSON, and the answer is `{"Ok": …}` or `{"Err": "…"}`.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    os::unix::fs::PermissionsExt as _,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use lockkeeper_config::hub::HubSettings;
use lockkeeper_core::error::format_error_chain;
use lockkeeper_lock::fleetlock::access::HubAddress;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{UnixListener, UnixStream},
    time::{Instant, sleep, timeout},
};

use super::{
    handler::FleetLockRequestHandler, recovery::RecoveryProgress, reload::ReloadableSecrets,
    response::HubResponse,
};

const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum ConsoleRequest {
    /// Answered with a [`HubStatus`].
    Status,
    /// Ends a recovery. Answered with whether there was one.
    Resume,
    /// Reads certificates and tokens again.
    Reload,
}

/// The document of `lockkeeper-hub status --json`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HubStatus {
    pub schema: u32,
    pub grants_slots: bool,
    pub recovery: Option<RecoveryProgress>,
    /// The URL that the hub announces.
    pub next_address: Option<String>,
    pub machines: Vec<KnownMachine>,
    pub tokens: Vec<TokenStatus>,
    /// The machines whose token is unknown, or is in no file any more.
    pub without_token: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct KnownMachine {
    pub id: String,
    pub name: String,
    pub knows_next_address: bool,
}

/// One line of a token file.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TokenStatus {
    /// The key that names the file.
    pub file: String,
    pub line: usize,
    pub name: Option<String>,
    /// A later line has the same owner, or none like this one.
    pub is_old: bool,
    /// The machines, and the addresses of other clients, that used it last.
    pub users: BTreeSet<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum ConsoleError {
    #[error("the hub is not running (see `systemctl status lockkeeper-hub`)")]
    NotRunning,
    #[error("cannot talk to the hub")]
    Io(#[from] io::Error),
    #[error("{0}")]
    Failed(String),
}

fn socket_path(hub: &HubSettings) -> PathBuf {
    hub.embedded_path.with_extension("socket")
}

pub(super) async fn ask_running_hub<T: DeserializeOwned>(
    hub: &HubSettings,
    request: ConsoleRequest,
) -> Result<T, ConsoleError> {
    let exchange = async {
        let mut stream = UnixStream::connect(socket_path(hub)).await?;
        stream.write_all(json!(request).to_string().as_bytes()).await?;
        stream.shutdown().await?;
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).await?;
        io::Result::Ok(serde_json::from_slice::<Result<T, String>>(&answer)?)
    };
    match timeout(TIMEOUT, exchange).await.map_err(io::Error::from)? {
        Err(error)
            if [io::ErrorKind::NotFound, io::ErrorKind::ConnectionRefused]
                .contains(&error.kind()) =>
        {
            Err(ConsoleError::NotRunning)
        }
        answer => answer?.map_err(ConsoleError::Failed),
    }
}

/// Serves the socket in the background.
pub fn spawn_console(
    hub: &HubSettings,
    handler: Arc<FleetLockRequestHandler>,
    secrets: Arc<ReloadableSecrets>,
) -> io::Result<()> {
    let path = socket_path(hub);
    let _ = fs::remove_file(&path);
    let listener = UnixListener::bind(&path)?;
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600))?;
    tokio::spawn(Box::pin(async move {
        loop {
            let serve = async |mut stream: UnixStream| {
                let mut request = Vec::new();
                (&mut stream).take(1024).read_to_end(&mut request).await?;
                let answer = answer(serde_json::from_slice(&request)?, &handler, &secrets).await;
                stream.write_all(json!(answer).to_string().as_bytes()).await
            };
            match listener.accept().await {
                Ok((stream, _)) => drop(timeout(TIMEOUT, serve(stream)).await),
                Err(_) => sleep(Duration::from_secs(1)).await,
            }
        }
    }));
    Ok(())
}

async fn answer(
    request: ConsoleRequest,
    handler: &FleetLockRequestHandler,
    secrets: &ReloadableSecrets,
) -> Result<Value, String> {
    let text = |failure: HubResponse| failure.problem_text().unwrap_or_default().to_owned();
    Ok(match request {
        ConsoleRequest::Status => json!(Box::pin(status(handler, secrets)).await.map_err(text)?),
        ConsoleRequest::Resume => {
            json!(Box::pin(handler.losses.end_recovery()).await.map_err(text)?)
        }
        ConsoleRequest::Reload => {
            json!(secrets.reload().map_err(|error| format_error_chain(&error))?)
        }
    })
}

async fn status(
    handler: &FleetLockRequestHandler,
    secrets: &ReloadableSecrets,
) -> Result<HubStatus, HubResponse> {
    let secrets = Arc::clone(&secrets.for_lock().borrow());
    let next = secrets.next_address.as_ref().map(HubAddress::digest);
    let (mut machines, mut users) = (Vec::new(), BTreeMap::<_, BTreeSet<_>>::new());
    let visit = handler.store.visit_client_records(|client| {
        let contact = client.contact.as_deref().cloned().unwrap_or_default();
        let (id, name) = (client.node.clone(), client.record.name.clone());
        users.entry(contact.token).or_default().insert(name.clone());
        machines.push(KnownMachine {
            id,
            name,
            knows_next_address: next.is_some() && contact.next_address == next,
        });
    });
    visit.await?;
    let names: BTreeMap<_, _> =
        machines.iter().map(|machine| (&machine.id, &machine.name)).collect();
    for (user, token) in handler.token_users.list() {
        let user = names.get(&user).map_or(user, |name| (*name).clone());
        users.entry(None).or_default().remove(&user);
        if secrets
            .token_files()
            .iter()
            .any(|(_, lines)| lines.iter().any(|line| line.digest == token))
        {
            users.entry(Some(token)).or_default().insert(user);
        }
    }
    let mut tokens = Vec::new();
    for (file, lines) in secrets.token_files() {
        tokens.extend(lines.iter().map(|token| TokenStatus {
            file: file.to_owned(),
            line: token.line,
            name: token.name.clone(),
            is_old: lines.iter().any(|other| other.line > token.line && other.name == token.name),
            users: users.remove(&Some(token.digest.clone())).unwrap_or_default(),
        }));
    }
    let recovery = handler.losses.progress().await?;
    Ok(HubStatus {
        schema: 1,
        grants_slots: recovery.is_none()
            && handler.cautious_until.is_none_or(|end| end <= Instant::now()),
        recovery,
        next_address: secrets.next_address.as_ref().map(|next| next.url.clone()),
        machines,
        without_token: users.into_values().flatten().filter(|_| !tokens.is_empty()).collect(),
        tokens,
    })
}
