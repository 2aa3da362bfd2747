//! Defines [`CandidatePackage`], the input that the selection rules accept or keep back.

use lockkeeper_core::packages::origin::AptArchiveIdentity;

/// A package version that the package manager proposes to install.
#[derive(Clone, Copy, Debug)]
pub struct CandidatePackage<'a> {
    /// Package name, without architecture.
    pub name: &'a str,
    /// Debian architecture.
    pub arch: &'a str,
    /// The version that would be installed.
    pub version: &'a str,
    /// No version of the package is installed yet.
    pub is_new: bool,
    /// The archives that offer this version.
    pub releases: &'a [AptArchiveIdentity],
}
