//! The memory that an installation needs.

/// The step of an installation that takes the most memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum HeaviestStep {
    #[default]
    Unpacking,
    Initramfs,
    Locales,
    KernelModules,
}

impl HeaviestStep {
    /// Returns the megabytes that the step takes together with the package manager, and its name.
    #[must_use]
    pub const fn megabytes_and_name(self) -> (u64, &'static str) {
        match self {
            Self::Unpacking => (100, "unpacking packages"),
            Self::Initramfs => (160, "building an initramfs"),
            Self::Locales => (200, "generating locales"),
            Self::KernelModules => (300, "compiling kernel modules"),
        }
    }

    /// Says why the step may make the kernel kill a service, if too few bytes are `available`.
    #[must_use]
    pub fn describe_lack(self, available: u64) -> Option<String> {
        let (needed, step) = self.megabytes_and_name();
        // Rounded, so that the text does not change each minute.
        let available = available / 10_000_000 * 10;
        (available < needed).then(|| {
            format!(
                "{step} needs {needed} MB of memory, and about {available} MB are available, \
                 including swap"
            )
        })
    }
}
