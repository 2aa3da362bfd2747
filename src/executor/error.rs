//! Why a method of the executor has failed.

use lockkeeper_boot::kexec::KexecError;
use lockkeeper_containers::ContainerError;
use lockkeeper_host::{boot::BootIdError, node::NodeError, state_file::StateFileError};
use lockkeeper_images::{image_plan::ImageError, slots::SlotError};
use lockkeeper_packages::PackageError;
use lockkeeper_stale::LookError;
use lockkeeper_systemd::{SystemdError, this_boot::BootError};

/// Why recording, restoring, verifying or rebooting did not work.
#[derive(Debug, thiserror::Error)]
pub enum WorkloadError {
    /// The boot id.
    #[error(transparent)]
    BootId(#[from] BootIdError),
    /// The boot we are in.
    #[error(transparent)]
    Boot(#[from] BootError),
    /// systemd or logind.
    #[error(transparent)]
    Systemd(#[from] SystemdError),
    /// The next kernel.
    #[error(transparent)]
    Kexec(#[from] KexecError),
    /// What uses old files.
    #[error(transparent)]
    Stale(#[from] LookError),
    /// The plan.
    #[error(transparent)]
    Plan(#[from] PackageError),
    /// A container engine.
    #[error(transparent)]
    Containers(#[from] ContainerError),
    /// Who this node is.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// What a hook is to be told.
    #[error("what hooks are told cannot be written")]
    Document(#[source] serde_json::Error),
    /// What runs.
    #[error("the processes cannot be seen")]
    Processes(#[source] std::io::Error),
    /// A file of ours.
    #[error(transparent)]
    Record(#[from] StateFileError),
    /// A registry has sent something else than it was asked for.
    #[error("{name} is not there after it was pulled")]
    NoImage {
        /// Repository and digest.
        name: String,
    },
    /// Names of images are being moved.
    #[error("images are being pulled: ask again when that has ended")]
    Pulling,
    /// An upgrade of the distribution is not done.
    #[error(transparent)]
    Upgrade(lockkeeper_core::packages::choice::upgrade::ConfirmError),
    /// The state of the slots cannot be read.
    #[error(transparent)]
    Slots(SlotError),
    /// A slot could not be written.
    #[error(transparent)]
    Image(ImageError),
    /// Checks of the admin's own cannot be made: without them nothing is begun.
    #[error("{}", .0.join("; "))]
    Checks(Vec<String>),
}
