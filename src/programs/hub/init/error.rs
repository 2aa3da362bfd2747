//! The errors of `lockkeeper-hub init` and of the hub's other commands. None of them contains a secret.

use std::{io, path::PathBuf};

use lockkeeper_config::ConfigErrors;
use lockkeeper_host::{command::CommandError, node::NodeError, state_file::StateFileError};
use lockkeeper_lock::{LockStoreError, fleetlock::join::JoinStringError};

use crate::{console::ConsoleError, secrets_error::SecretsError};

/// Why the hub could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum InitError {
    #[error("the user lockkeeper-hub does not exist: install the package lockkeeper-hub first")]
    NotInstalled,
    #[error("--address takes HOST or HOST:PORT; or https://HOST[:PORT] if a proxy ends TLS there")]
    InvalidAddress,
    #[error(transparent)]
    Config(#[from] ConfigErrors),
    #[error(
        "{config} was configured by hand, so nothing was changed. Set these keys, and run this command again: it \
         creates the files that they name. Clients that use the hub already will need HTTPS and a token.\n{keys}"
    )]
    MissingKeys { config: PathBuf, keys: String },
    #[error(
        "{0} has tls.client_ca_file, but a join string gives a machine no certificate: remove that key, or \
         configure the machines by hand"
    )]
    NeedsClientCertificates(PathBuf),
    #[error("the webhook is not one HTTP or HTTPS URL")]
    InvalidWebhook,
    #[error(
        "{config} has other settings for messages. Put these in its section [notify], and restart the hub:\n{lines}"
    )]
    OtherMessageSettings { config: PathBuf, lines: String },
    /// The command cannot do what it was asked to; the text says why.
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Console(#[from] ConsoleError),
    #[error(transparent)]
    Store(#[from] LockStoreError),
    #[error(
        "{cert} is not valid for {names}. Pass one of its names with --address. Or delete it and its key to \
         get a new certificate, after which every machine must join again"
    )]
    NameNotInCertificate { cert: PathBuf, names: String },
    #[error("{key} is missing. Restore it, or delete {cert} too, to get a new certificate")]
    KeyMissing { cert: PathBuf, key: PathBuf },
    #[error("cannot make a certificate with the key {key}")]
    Certificate { key: PathBuf, source: rcgen::Error },
    #[error("cannot make a join string from {tokens}")]
    JoinString { tokens: PathBuf, source: JoinStringError },
    #[error("cannot {action} {path}")]
    File { action: &'static str, path: PathBuf, source: io::Error },
    #[error(transparent)]
    StateFile(#[from] StateFileError),
    #[error(transparent)]
    Secrets(#[from] SecretsError),
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error("{}", .0.join("\n"))]
    UnreadableForHub(Vec<String>),
    #[error("cannot start or stop the hub (see `journalctl -u lockkeeper-hub`)")]
    Service(#[from] CommandError),
    #[error("the hub was started, but its test failed (see `journalctl -u lockkeeper-hub`): {0}")]
    Probe(String),
    #[error(
        "the backup was restored, but the hub is stopped: correct this, and run `lockkeeper-hub init`"
    )]
    RestoredButNotStarted(#[source] Box<Self>),
    #[error("the hub is running, but this machine could not join it: {0}")]
    Join(String),
}
