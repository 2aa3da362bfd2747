//! What a server is told of an update, in numbers.
//!
//! Kinds and results are those of the protocol
//! (<https://github.com/google/omaha/blob/main/doc/ServerProtocolV3.md#event-request>); error codes are those
//! that Flatcar's `update_engine` sends (`action_processor.h` in <https://github.com/flatcar/update_engine>),
//! since that is what people who run such a server look up.

/// What it is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The update as a whole.
    Update = 3,
    /// It is being downloaded.
    DownloadStarted = 13,
    /// It was downloaded.
    DownloadFinished = 14,
    /// It was installed, and the old one may still run: a kind that Nebraska has added.
    Installed = 800,
}

/// How it went.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Not well.
    Error = 0,
    /// Well; of an update: all but the reboot is done.
    Success = 1,
    /// Well, and it runs.
    SuccessRebooted = 2,
    /// Put off.
    Deferred = 9,
}

/// What went wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    /// Anything else: `kActionCodeError`.
    Other = 1,
    /// The packages could not be installed: `kActionCodePostinstallRunnerError`.
    Install = 5,
    /// They could not be downloaded: `kActionCodeDownloadTransferError`.
    Download = 9,
    /// The node runs what it ran before.
    RolledBack = 44,
}
