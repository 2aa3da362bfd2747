//! The options for connecting to etcd, which several commands share.

use std::path::PathBuf;

use crate::output::OutputFormat;

/// TLS and login options for the etcd at `--endpoint`.
#[derive(Debug, clap::Args)]
pub struct EtcdCredentials {
    /// CA certificate for verifying etcd's certificate; needed for https endpoints.
    #[arg(long, value_name = "FILE", requires = "endpoint")]
    pub cacert: Option<PathBuf>,
    /// Client certificate, if etcd requires one.
    #[arg(long, value_name = "FILE", requires_all = ["endpoint", "key"])]
    pub cert: Option<PathBuf>,
    /// Private key of the client certificate.
    #[arg(long, value_name = "FILE", requires_all = ["endpoint", "cert"])]
    pub key: Option<PathBuf>,
    /// User name for logging in to etcd.
    #[arg(long, value_name = "NAME", requires_all = ["endpoint", "password_file"])]
    pub user: Option<String>,
    /// File that contains the etcd user's password.
    #[arg(long, value_name = "FILE", requires_all = ["endpoint", "user"])]
    pub password_file: Option<PathBuf>,
}

/// Options that select the lock: the one that the local agent uses, or one that is accessed
/// directly in etcd.
#[derive(Debug, clap::Args)]
pub struct LockSelectorArgs {
    /// Connect to this etcd endpoint instead of the local agent (repeatable, or separated by commas): http://HOST:PORT, or
    /// https://HOST:PORT with --cacert.
    #[arg(long, value_name = "URL", value_delimiter = ',')]
    pub endpoint: Vec<String>,
    /// Lock group (default: this machine's groups, or "default" with --endpoint; commands that act on
    /// a single group use this machine's first).
    #[arg(long)]
    pub group: Option<String>,
    /// Prefix of lockkeeper's keys in etcd; needs --endpoint.
    #[arg(long, default_value = "/lockkeeper/v1", requires = "endpoint")]
    pub prefix: String,
    /// TLS and login options for etcd.
    #[command(flatten)]
    pub credentials: EtcdCredentials,
}

/// The options that the commands on the lock and the fleet share.
#[derive(Debug, clap::Args)]
pub struct LockCommandArgs {
    #[command(flatten)]
    pub output: OutputFormat,
    #[command(flatten)]
    pub target: LockSelectorArgs,
}
