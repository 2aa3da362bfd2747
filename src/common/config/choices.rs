//! The `choices!` macro, for settings whose value is one of a fixed set of keywords.

use lockkeeper_core::reboot::{reboot_kind::FastRebootMode, stale::StaleRestartMode};
use lockkeeper_fleet::problems::Severity;

/// A setting whose value is one of a fixed set of keywords.
pub(crate) trait KeywordSetting: Copy + 'static {
    /// The name of the setting in the error for an unknown keyword, as in `unknown strategy "x"`.
    const NAME_IN_ERRORS: &'static str;
    const VARIANTS: &'static [Self];

    /// Returns the keyword that selects this variant in configuration files.
    fn keyword(self) -> &'static str;
}

/// Defines keyword enums. Each entry gives the type name, its name in error messages, and its
/// variants with their keywords. The description of the key tells what they mean.
macro_rules! choices {
    ($(
        $(#[$attribute:meta])*
        $name:ident, $in_errors:literal: { $($choice:ident = $word:literal),+ }
    )+) => {$(
        $(#[$attribute])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name {
            $($choice,)+
        }

        impl $name {
            /// All variants, in the order of the manual.
            pub const ALL: [Self; [$($word),+].len()] = [$(Self::$choice,)+];

            /// Returns the keyword that selects this variant in configuration files.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$choice => $word,)+
                }
            }
        }

        choices!(impl $name, $in_errors, Self::ALL);
    )+};
    // For an enum that exists, and has a method `name`.
    (impl $name:ident, $in_errors:literal, $all:expr) => {
        impl $crate::choices::KeywordSetting for $name {
            const NAME_IN_ERRORS: &'static str = $in_errors;
            const VARIANTS: &'static [Self] = &$all;

            fn keyword(self) -> &'static str {
                self.name()
            }
        }
    };
}
pub(crate) use choices;

choices!(impl FastRebootMode, "fast reboot mode", Self::ALL);
choices!(impl StaleRestartMode, "restart mode", Self::ALL);
choices!(impl Severity, "severity", [Self::Info, Self::Warning, Self::Critical]);
