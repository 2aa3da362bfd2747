//! Handles CPU variants of an architecture, such as `amd64v3` (apt 3.1 and later).
//!
//! A variant is a second build of a version. Its `Architecture` is still `amd64`, and so is the
//! architecture in apt's simulations and in our plans. Only the field `Architecture-Variant` and
//! the name of the downloaded file tell the builds apart.

use lockkeeper_host::layout::SystemPathLayout;

use super::{AptError, control, program};

/// Returns the CPU variants that the system's apt accepts, the preferred one first.
pub async fn query_enabled_cpu_variants(
    layout: &SystemPathLayout,
) -> Result<Vec<String>, AptError> {
    // `APT::Architecture-Variants` may be "auto", and apt reports its choice only in debug output.
    let query = program::noninteractive_command(layout, "apt-get")
        .args(["-o", "Debug::Acquire::Variants=true"])
        .args(["indextargets", "--no-release-info"]);
    Ok(parse_enabled_cpu_variants(&query.run_unchecked().await?.stderr))
}

fn parse_enabled_cpu_variants(stderr: &str) -> Vec<String> {
    let names = stderr.lines().find_map(|line| line.strip_prefix("Variants enabled:"));
    names.unwrap_or_default().split_whitespace().map(str::to_owned).collect()
}

/// Returns the CPU variant in a control stanza, or an empty string for the plain build.
pub(super) fn stanza_cpu_variant(stanza: &str) -> &str {
    control::stanza_field(stanza, "Architecture-Variant").unwrap_or_default()
}

/// Selects the file for `arch` among the files of one package version. Each file is paired with the
/// last part of its name, which is an architecture or a CPU variant.
pub(super) fn select_package_file_for_arch<'a, T>(
    files: impl Iterator<Item = (&'a str, T)>,
    arch: &str,
) -> Option<T> {
    let files: Vec<_> = files.collect();
    let exact = files.iter().position(|(label, _)| *label == arch);
    let variant = || files.iter().position(|(label, _)| label.starts_with(arch));
    // A variant's name need not start with its architecture, so accept the file if there is only
    // one.
    let only = || (files.len() == 1).then_some(0);
    let index = exact.or_else(variant).or_else(only)?;
    files.into_iter().nth(index).map(|(_, file)| file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn enabled_variants_are_read_from_apts_debug_output() {
        let recorded =
            include_str!("../../../tests/fixtures/apt/debian-testing/variant-enabled.txt");
        assert_eq!(parse_enabled_cpu_variants(recorded), ["amd64v3"]);
        assert!(parse_enabled_cpu_variants("Variants enabled:\n").is_empty());
        assert!(parse_enabled_cpu_variants("").is_empty());
    }

    #[test]
    fn each_architecture_of_a_package_gets_its_own_file() {
        for (labels, arch, expected) in [
            (&["i386", "amd64v3"][..], "amd64", Some("amd64v3")),
            (&["amd64v3", "i386"], "i386", Some("i386")),
            (&["ppc64el", "ppc64"], "ppc64", Some("ppc64")),
            (&["other"], "riscv64", Some("other")),
            (&["i386", "arm64"], "amd64", None),
            (&[], "amd64", None),
        ] {
            let files = labels.iter().map(|label| (*label, *label));
            assert_eq!(select_package_file_for_arch(files, arch), expected, "{labels:?}");
        }
    }
}
