//! A version that an archive offers.

use super::origin::Release;

/// A version that apt would install.
#[derive(Clone, Copy, Debug)]
pub struct Candidate<'a> {
    /// Package, without architecture.
    pub name: &'a str,
    /// Debian architecture.
    pub arch: &'a str,
    /// The version that would be installed.
    pub version: &'a str,
    /// It is not installed in any version.
    pub is_new: bool,
    /// The archives that have it.
    pub releases: &'a [Release],
}
