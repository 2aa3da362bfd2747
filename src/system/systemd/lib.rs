//! The D-Bus client for systemd, logind, machined and timedated. It reads and starts units,
//! requests reboots, and runs hooks and health checks in transient units.

pub mod cluster;
pub mod helper;
pub mod jobs;
pub mod journal;
pub mod lingering;
pub mod login;
mod machines;
mod manager;
pub mod oneshot;
pub mod own_unit;
mod proxies;
pub mod restore_policies;
pub mod scripts;
pub mod sessions;
pub mod this_boot;
mod timedate;
pub mod transient;
pub mod unit_failures;
pub mod unit_files;
mod units;
pub mod update_link;

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use lockkeeper_api::error::is_dbus_error_named;
use lockkeeper_core::{error::format_error_chain, health::Evidence};
use zbus::{ObjectPath, proxy::CacheProperties};

use proxies::PropertiesProxy;

/// A connection to systemd over the system bus, or to a user's service manager over that user's
/// bus.
#[derive(Clone, Debug)]
pub struct Systemd {
    bus: zbus::Connection,
    runtime_dir: Option<PathBuf>,
    /// The units that [`Self::keep_unit_loaded`] has been called for.
    kept_units: Arc<Mutex<BTreeSet<String>>>,
}

/// A request to systemd or logind failed.
#[derive(Debug, thiserror::Error)]
pub enum SystemdError {
    /// The bus, systemd or logind returned an error, or did not respond.
    #[error("{call} failed")]
    Call {
        /// The D-Bus method, and the unit or object it was called for.
        call: String,
        source: zbus::Error,
    },
    /// A unit lacks a property, or the property has an unexpected type.
    #[error("{unit} has no readable {property}")]
    Property { unit: String, property: &'static str },
}

impl Systemd {
    /// Creates a client for the system's service manager. `bus` must be the system bus.
    #[must_use]
    pub fn new(bus: zbus::Connection) -> Self {
        Self { bus, runtime_dir: None, kept_units: Arc::default() }
    }

    /// Creates a client for a user's service manager, from the user's bus and runtime directory
    /// (`/run/user/1000`).
    #[must_use]
    pub fn for_user(bus: zbus::Connection, runtime_dir: PathBuf) -> Self {
        Self { bus, runtime_dir: Some(runtime_dir), kept_units: Arc::default() }
    }

    /// Returns the user's runtime directory, or `None` for the system's service manager.
    #[must_use]
    pub fn runtime_dir(&self) -> Option<&Path> {
        self.runtime_dir.as_deref()
    }

    #[must_use]
    pub fn bus(&self) -> &zbus::Connection {
        &self.bus
    }

    /// Returns a proxy for reading the properties of a D-Bus object, without caching.
    async fn properties_proxy<'p, P>(
        &self,
        service: &'static str,
        path: P,
    ) -> zbus::Result<PropertiesProxy<'p>>
    where
        P: TryInto<ObjectPath<'p>>,
        P::Error: Into<zbus::Error>,
    {
        let builder = PropertiesProxy::builder(&self.bus).destination(service).path(path);
        builder.cache_properties(CacheProperties::No).build().await
    }
}

/// Returns a closure that wraps a D-Bus error together with the name of the failed call.
fn wrap_dbus_call_error(call: impl Into<String>) -> impl FnOnce(zbus::Error) -> SystemdError {
    move |source| SystemdError::Call { call: call.into(), source }
}

/// Treats an object that has disappeared since it was listed as absent.
fn unless_object_is_gone<T>(
    result: zbus::Result<T>,
    call: String,
) -> Result<Option<T>, SystemdError> {
    match result {
        Err(error) if is_dbus_error_named(&error, "UnknownObject") => Ok(None),
        result => result.map(Some).map_err(wrap_dbus_call_error(call)),
    }
}

/// Turns a query for the reasons to wait into the result of a probe.
fn evidence_from_reasons(reasons: Result<Vec<String>, SystemdError>) -> Evidence {
    match reasons {
        Ok(reasons) if reasons.is_empty() => Evidence::No,
        Ok(reasons) => Evidence::Yes { reasons },
        Err(error) => Evidence::Unknown { why: format_error_chain(&error) },
    }
}
