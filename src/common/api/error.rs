//! The error replies of lockkeeper's D-Bus interfaces. Each has a stable name, and a message that
//! includes all causes.

use std::error::Error as StdError;

use lockkeeper_core::error::format_error_chain;

/// A D-Bus error reply. Its name is `org.lockkeeper1.Error.` followed by the variant's name.
#[derive(Debug, zbus::DBusError)]
#[zbus(prefix = "org.lockkeeper1.Error")]
pub enum Error {
    /// An error from D-Bus itself.
    #[zbus(error)]
    ZBus(zbus::Error),
    /// The caller is not permitted to call this method.
    AccessDenied(String),
    /// An argument is invalid. Nothing was changed.
    InvalidArgument(String),
    /// The plan is not the result of the latest `Check`. The caller should check again.
    UnknownPlan(String),
    /// The plan's staged files are missing or invalid. The caller should stage the plan again.
    NotStaged(String),
    /// The plan is currently being installed.
    Busy(String),
    /// The operation was attempted and failed.
    Failed(String),
}

impl Error {
    /// Builds an [`Error::Failed`] from `error` and all its causes.
    #[must_use]
    pub fn failed(error: &(dyn StdError + 'static)) -> Self {
        Self::Failed(format_error_chain(error))
    }

    /// Builds an [`Error::InvalidArgument`] from `error` and all its causes.
    #[must_use]
    pub fn invalid_argument(error: &(dyn StdError + 'static)) -> Self {
        Self::InvalidArgument(format_error_chain(error))
    }
}

/// Returns the name and message of a D-Bus error reply. Returns `None` for other errors, such as a
/// lost bus connection.
#[must_use]
pub fn parse_error_reply(error: &zbus::Error) -> Option<(String, String)> {
    use zbus::DBusError;

    match error {
        zbus::Error::MethodError(name, text, _) => {
            Some((name.to_string(), text.clone().unwrap_or_else(|| name.to_string())))
        }
        zbus::Error::FDO(error) => {
            let error: &zbus::fdo::Error = error;
            let text = DBusError::description(error).unwrap_or_default();
            Some((DBusError::name(error).to_string(), text.to_owned()))
        }
        _ => None,
    }
}

/// Returns whether `error` is a reply whose name has the last component `suffix`. Matching
/// `MethodError` is not enough: zbus reports the bus's standard errors as another variant.
#[must_use]
pub fn is_dbus_error_named(error: &zbus::Error, suffix: &str) -> bool {
    parse_error_reply(error).is_some_and(|(name, _)| name.rsplit('.').next() == Some(suffix))
}

/// Returns whether the called service lacks the method, which happens when it has been running
/// since before an upgrade.
#[must_use]
pub fn is_unknown_method(error: &zbus::Error) -> bool {
    parse_error_reply(error)
        .is_some_and(|(name, _)| name == "org.freedesktop.DBus.Error.UnknownMethod")
}
