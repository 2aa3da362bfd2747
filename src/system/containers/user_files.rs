//! Chooses the account that reads a file which another user can change, and limits its size.

use lockkeeper_host::{accounts::LocalAccounts, trust::UntrustedFileError};

/// The size of one file, and of Compose's model of a project.
pub(super) const MAX_FILE_MEGABYTES: u64 = 1;
const NOBODY_UID: u32 = 65534;

/// Returns who reads a file that has this `fault`. systemd runs nothing as an owner without an account.
pub(super) fn choose_reader(fault: &UntrustedFileError) -> u32 {
    match *fault {
        UntrustedFileError::Owner { owner, .. }
            if LocalAccounts::read().with_uid(owner).is_some() =>
        {
            owner
        }
        _ => NOBODY_UID,
    }
}
