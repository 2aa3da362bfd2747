//! The numeric codes of the events that report an update's progress to an Omaha server.
//!
//! Event types and results are defined by the protocol
//! (<https://github.com/google/omaha/blob/main/doc/ServerProtocolV3.md#event-request>). Error codes
//! are those of Flatcar's `update_engine` (`action_processor.h` in
//! <https://github.com/flatcar/update_engine>), because operators of these servers look them up
//! there.

/// The `eventtype` of an Omaha event: the update step that it reports on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OmahaEventType {
    /// The event reports on the update as a whole.
    Update = 3,
    DownloadStarted = 13,
    DownloadFinished = 14,
    /// The update is installed, but the old release may still be running. This event type is a
    /// Nebraska extension.
    Installed = 800,
}

/// The `eventresult` of an Omaha event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OmahaEventResult {
    Error = 0,
    /// The step succeeded. For a whole update, this means that only the reboot remains.
    Success = 1,
    /// The update succeeded and the new release is running.
    SuccessRebooted = 2,
    Deferred = 9,
}

/// The `errorcode` of a failed Omaha event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OmahaErrorCode {
    /// Any failure without a more specific code: `kActionCodeError`.
    Other = 1,
    /// The packages could not be installed: `kActionCodePostinstallRunnerError`.
    Install = 5,
    /// The packages could not be downloaded: `kActionCodeDownloadTransferError`.
    Download = 9,
    /// The node was rolled back to its previous release.
    RolledBack = 44,
}
