//! Reads a kernel's release from the names of its packages, and compares releases.

/// Extracts the flavour from a kernel release: `cloud-amd64` from `6.1.0-56-cloud-amd64`.
#[must_use]
pub fn kernel_flavour(release: &str) -> Option<&str> {
    let (version, mut rest) = release.split_once('-')?;
    if !version.starts_with(|c: char| c.is_ascii_digit()) {
        return None;
    }
    // Skip the ABI number, or a suffix such as `rc1`.
    while let Some((word, more)) = rest.split_once('-') {
        let digits = word.strip_prefix("rc").unwrap_or(word);
        if !digits.bytes().all(|b| b.is_ascii_digit()) {
            break;
        }
        rest = more;
    }
    (!rest.bytes().all(|b| b.is_ascii_digit())).then_some(rest)
}

/// Extracts the kernel release from a package name: `linux-image-RELEASE`,
/// `linux-image-unsigned-RELEASE` or `linux-image-RELEASE-unsigned`. Returns `None` for
/// metapackages.
#[must_use]
pub fn kernel_release_from_package_name(package: &str) -> Option<&str> {
    let rest = package.strip_prefix("linux-image-")?;
    let rest = rest.strip_prefix("unsigned-").unwrap_or(rest);
    let rest = rest.strip_suffix("-unsigned").unwrap_or(rest);
    rest.starts_with(|c: char| c.is_ascii_digit()).then_some(rest)
}

/// Returns the release of a package that has a kernel or its modules. On Ubuntu, only the latter has
/// the kernel's changelog.
#[must_use]
pub fn release_of_kernel_part(package: &str) -> Option<&str> {
    let other = || package.strip_prefix("linux-modules-").or(package.strip_prefix("linux-binary-"));
    kernel_release_from_package_name(package)
        .or(other().filter(|rest| rest.starts_with(|c: char| c.is_ascii_digit())))
}

/// Returns whether `package` has a kernel or its modules, or depends on the newest such package.
#[must_use]
pub fn is_kernel_package(package: &str) -> bool {
    package.starts_with("linux-image-") || release_of_kernel_part(package).is_some()
}

/// Returns whether two releases have the same flavour and the same first two numbers. Only then does
/// the newer one have all fixes of the older.
#[must_use]
pub fn is_same_kernel_series(a: &str, b: &str) -> bool {
    kernel_flavour(a) == kernel_flavour(b) && a.split('.').take(2).eq(b.split('.').take(2))
}

/// A package that belongs to one kernel, and is named `linux-PART-RELEASE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KernelPart<'a> {
    /// Such as `image`, `modules-extra` or `modules-nvidia-550`.
    pub part: &'a str,
    /// As `uname -r` prints it; without the flavour for headers that several kernels share.
    pub release: &'a str,
}

impl<'a> KernelPart<'a> {
    /// Returns `None` for names such as `linux-image-generic` and `linux-libc-dev`.
    #[must_use]
    pub fn parse(package: &'a str) -> Option<Self> {
        let name = package.split(':').next()?.strip_prefix("linux-")?;
        let is_release = |rest: &str| {
            rest.starts_with(|c: char| c.is_ascii_digit())
                && rest.split('-').next().is_some_and(|version| version.split('.').count() > 2)
        };
        let (at, _) = name.match_indices('-').find(|(at, _)| is_release(&name[at + 1..]))?;
        Some(Self { part: &name[..at], release: &name[at + 1..] })
    }

    /// Returns whether the package has modules, and the kernel's own package does not depend on it.
    #[must_use]
    pub fn has_optional_modules(self) -> bool {
        self.part.contains("modules-")
    }

    /// Returns whether the modules are built apart from the kernel, as those of NVIDIA and ZFS are.
    /// They may need exactly one version of their programs.
    #[must_use]
    pub fn is_driver(self) -> bool {
        self.has_optional_modules() && self.part != "modules-extra"
    }

    /// Returns whether both are the same part, apart from a driver's series.
    #[must_use]
    pub fn is_same_family(self, other: Self) -> bool {
        let family = |kernel: Self| {
            kernel
                .part
                .split('-')
                .take_while(|word| !word.starts_with(|c: char| c.is_ascii_digit()))
        };
        family(self).eq(family(other))
    }
}

/// How the file of a kernel in `/boot` begins. ppc64el has the second form.
pub const KERNEL_FILE_PREFIXES: [&str; 2] = ["vmlinuz-", "vmlinux-"];

/// Extracts the release from the name of a kernel's file.
#[must_use]
pub fn release_of_kernel_file(name: &str) -> Option<&str> {
    KERNEL_FILE_PREFIXES.iter().find_map(|prefix| name.strip_prefix(prefix))
}
