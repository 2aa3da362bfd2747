//! Reads the metadata of files that other processes use, without triggering automounts or waiting
//! for network file systems.

use std::{io, path::Path};

use rustix::fs::{AtFlags, CWD, Statx, StatxFlags, statx};

pub(super) fn statx_cached(path: &Path, mask: StatxFlags) -> io::Result<Statx> {
    let flags = AtFlags::NO_AUTOMOUNT | AtFlags::STATX_DONT_SYNC;
    Ok(statx(CWD, path, flags, mask)?)
}
