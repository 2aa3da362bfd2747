//! The options for connecting to etcd, which several commands share.

use std::path::PathBuf;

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
