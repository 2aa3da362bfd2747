//! Finds the packages that a rollback must keep for the running kernel: the kernel itself if the
//! update has installed it, and its newly installed dependencies. The machine needs them until it
//! boots another kernel.

use std::collections::BTreeSet;

use lockkeeper_core::packages::plan::Plan;
use lockkeeper_host::layout::Layout;

use crate::{
    apt::{AptError, apt_get, control},
    kernel,
    way_back::{How, WayBack},
};

/// Returns the names of the plan's new packages that the running kernel consists of or depends on.
pub(super) async fn find(
    layout: &Layout,
    plan: &Plan,
    back: &WayBack,
) -> Result<BTreeSet<String>, AptError> {
    let pairs = plan.packages.iter().zip(&back.packages);
    let new = pairs.filter(|(_, earlier)| matches!(earlier.how, How::Remove { .. }));
    let new: BTreeSet<&str> = new.map(|(package, _)| &*package.name).collect();
    let release = kernel::running_release();
    if !new.iter().any(|name| kernel::is_part_of(name, &release)) {
        return Ok(BTreeSet::new());
    }
    let format = "${Package}\t${Pre-Depends}, ${Depends}\n";
    let needs = apt_get::dpkg_query(layout).args(["-W", "-f", format]).output().await?;
    Ok(closure(&new, &release, &needs))
}

/// Returns the `new` packages of a kernel `release`, with their transitive dependencies among
/// `new`. `dependencies` has one line per package: its name, a tab and its dependencies.
fn closure(new: &BTreeSet<&str>, release: &str, needs: &str) -> BTreeSet<String> {
    let mut stays: BTreeSet<&str> =
        new.iter().copied().filter(|name| kernel::is_part_of(name, release)).collect();
    loop {
        let lines = needs.lines().filter_map(|line| line.split_once('\t'));
        let of_them = lines.filter(|(name, _)| stays.contains(name));
        let needed: BTreeSet<&str> = of_them
            .flat_map(|(_, on)| control::names(on))
            .filter(|name| new.contains(name))
            .collect();
        if needed.is_subset(&stays) {
            return stays.into_iter().map(str::to_owned).collect();
        }
        stays.extend(needed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_running_kernel_stays_with_all_that_it_needs_and_nothing_else() {
        let new = BTreeSet::from([
            "linux-image-7.0.0-30-generic",
            "linux-modules-7.0.0-30-generic",
            "linux-main-modules-zfs-7.0.0-30-generic",
            "linux-headers-7.0.0-30-generic",
            "linux-image-7.0.0-31-generic",
            "zfs-helper",
            "spare",
            "libssl4",
        ]);
        let needs = "linux-image-7.0.0-30-generic\t, kmod, linux-modules-7.0.0-30-generic\n\
                     linux-main-modules-zfs-7.0.0-30-generic\tzfs-helper:any (>= 2) | spare, \n\
                     linux-headers-7.0.0-30-generic\t, libssl4\n\
                     zfs-helper\t, kmod, zfs-helper\n";
        let stays = closure(&new, "7.0.0-30-generic", needs);
        let expected = [
            "linux-image-7.0.0-30-generic",
            "linux-main-modules-zfs-7.0.0-30-generic",
            "linux-modules-7.0.0-30-generic",
            "spare",
            "zfs-helper",
        ];
        assert_eq!(stays.iter().collect::<Vec<_>>(), expected);
        assert_eq!(closure(&new, "6.8.0-51-generic", needs), BTreeSet::new());
    }
}
