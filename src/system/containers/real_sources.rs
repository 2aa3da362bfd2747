//! Finds where the data of a running container really is. The source of a mount may be a symbolic link, or a volume
//! that is itself a bind mount. That takes only the kernel's tables, because the file system may hang.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use lockkeeper_host::{
    disks::hangs,
    mounts::{Mount, find_mount_containing_path, parse_mount_table, unescape_mount_table_path},
};
use lockkeeper_workloads::{container::Container, mount_points::is_managed_mount};

/// A rootless engine has its own copies of these.
const SYSTEM_DIRS: [&str; 6] = ["/dev", "/etc", "/proc", "/run", "/sys", "/var/run"];
/// Long enough for a disk to spin up.
const FILE_SYSTEM_TIMEOUT: Duration = Duration::from_secs(20);

pub fn add_real_sources(containers: &mut [Container]) {
    let read = |process: &str| fs::read_to_string(format!("/proc/{process}/mountinfo")).ok();
    let Some(host) = read("1") else { return };
    let host = Vec::from_iter(parse_mount_table(&host));
    let permanent =
        find_permanent_mounts(&fs::read_to_string("/etc/fstab").unwrap_or_default(), &host);
    for container in containers.iter_mut().filter(|container| !container.mounted.is_empty()) {
        let own = Vec::from_iter(parse_mount_table(
            &read(&container.pid.to_string()).unwrap_or_default(),
        ));
        let (found, detached) = find_real_sources(container, &own, &host);
        container.detached_source =
            detached.or_else(|| find_lacking_submount(container, &own, &permanent));
        container.real_sources = found;
    }
}

/// Returns those of the `host`'s mounts that its `fstab` has at each boot. Any other may be meant to come and go.
fn find_permanent_mounts<'a>(fstab: &str, host: &'a [Mount]) -> Vec<&'a Mount> {
    let mount = |line: &str| {
        let [_, point, _, options, ..] = Vec::from_iter(line.split_whitespace())[..] else {
            return None;
        };
        let is_on_demand =
            options.split(',').any(|option| matches!(option, "noauto" | "x-systemd.automount"));
        let path = unescape_mount_table_path(point);
        host.iter()
            .rfind(|mount| mount.mount_point == path)
            .filter(|_| !is_on_demand && !is_managed_mount(point))
    };
    fstab.lines().filter(|line| !line.trim_start().starts_with('#')).filter_map(mount).collect()
}

/// Returns one of the `permanent` mounts below a source that has come, or been replaced, since the container's start.
fn find_lacking_submount(
    container: &Container,
    own: &[Mount],
    permanent: &[&Mount],
) -> Option<PathBuf> {
    let lacks = |mount: &Mount, source: &Path, destination: &Path| {
        let below =
            mount.mount_point.strip_prefix(source).ok().filter(|_| mount.mount_point != source)?;
        let path = destination.join(below);
        let seen = find_mount_containing_path(own, &path)?;
        let is_overridden = container.mounted.iter().any(|(_, other)| *other == path);
        let is_replaced = seen.mount_point == path && mount.path_to_root_of(seen).is_none();
        (seen.mount_point == destination || (is_replaced && !is_overridden))
            .then(|| mount.mount_point.clone())
    };
    // A container with the whole root is a monitor, and needs no particular disk.
    let binds = container
        .mounted
        .iter()
        .filter(|(source, _)| container.bind_sources.contains(source) && source != Path::new("/"));
    binds
        .flat_map(|bind| permanent.iter().map(move |mount| (mount, bind)))
        .find_map(|(mount, (source, destination))| lacks(mount, source, destination))
}

/// Returns a source of `containers` whose file system does not answer. This wakes a disk that sleeps.
pub async fn find_hanging_source(containers: &[Container]) -> Option<&PathBuf> {
    for source in containers.iter().flat_map(|container| &container.bind_sources) {
        if hangs(source, FILE_SYSTEM_TIMEOUT).await {
            return Some(source);
        }
    }
    None
}

/// Also returns a source that no longer leads to what the container has.
fn find_real_sources(
    container: &Container,
    own: &[Mount],
    host: &[Mount],
) -> (Vec<PathBuf>, Option<PathBuf>) {
    let (mut found, mut detached) = (Vec::new(), None);
    for (source, destination) in &container.mounted {
        let Some(mount) = own.iter().rfind(|mount| mount.mount_point == *destination) else {
            continue;
        };
        let is_bind = container.bind_sources.contains(source);
        // A volume's own mount exists only while its container runs.
        let others = host.iter().filter(|other| is_bind || other.mount_point != *source);
        let paths: Vec<PathBuf> = others.filter_map(|other| other.path_to_root_of(mount)).collect();
        // A file system that has come after the container covers the path. One of autofs goes when it is idle.
        let leads_there = |path: &PathBuf| {
            let visible = find_mount_containing_path(host, path);
            visible.is_some_and(|visible| visible.path_to_root_of(mount).as_ref() == Some(path))
        };
        let is_attached =
            if paths.contains(source) { leads_there(source) } else { !paths.is_empty() };
        let is_automatic =
            |other: &Mount| other.fs_type == "autofs" && source.starts_with(&other.mount_point);
        if is_bind
            && !is_attached
            && !host.iter().any(is_automatic)
            && !SYSTEM_DIRS.iter().any(|dir| source.starts_with(dir))
        {
            detached = Some(source.clone());
        }
        // Other paths to a source that is no link are only aliases.
        if paths.contains(source) {
            found.push(source.clone());
        } else {
            found.extend(paths);
        }
    }
    (found, detached)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_and_volumes_are_followed_but_aliases_are_not() {
        let line =
            |root: &str, point: &str| format!("1 1 0:40 {root} {point} rw - nfs4 nas:/ rw\n");
        let host =
            line("/", "/mnt/nas") + &line("/media", "/export/media") + &line("/tv", "/volumes/tv");
        let host = Vec::from_iter(parse_mount_table(&host));
        for (source, is_bind, root, expected) in [
            ("/mnt/nas/media", true, "/media", &["/mnt/nas/media"][..]),
            ("/srv/link", true, "/photos", &["/mnt/nas/photos"]),
            ("/volumes/tv", false, "/tv", &["/mnt/nas/tv"]),
        ] {
            let bind_sources = Vec::from_iter(is_bind.then(|| source.into()));
            let container = Container {
                bind_sources,
                mounted: vec![(source.into(), "/data".into())],
                ..Container::default()
            };
            let own = Vec::from_iter(parse_mount_table(&line(root, "/data")));
            assert_eq!(
                find_real_sources(&container, &own, &host).0,
                Vec::from_iter(expected.iter().map(PathBuf::from))
            );
            let detached = find_real_sources(&container, &own, &[]).1;
            assert_eq!(detached, is_bind.then(|| source.into()));
        }
    }

    #[test]
    fn only_a_permanent_mount_below_a_source_is_missed() {
        let line =
            |device: u32, point: &str| format!("1 1 8:{device} / {point} rw - ext4 disk rw\n");
        let host = Vec::from_iter(parse_mount_table(&line(2, "/mnt/usb")));
        let (always, on_demand) =
            ("/dev/sdb /mnt/usb/ ext4 nofail", "/dev/sdb /mnt/usb ext4 noauto");
        for (fstab, source, inner, is_missed) in [
            (always, "/mnt", String::new(), true),
            (always, "/mnt", line(3, "/m/usb"), true),
            (always, "/mnt", line(2, "/m/usb"), false),
            (always, "/mnt/usb", String::new(), false),
            (always, "/", String::new(), false),
            (on_demand, "/mnt", String::new(), false),
            ("#/dev/sdb /mnt/usb ext4 nofail", "/mnt", String::new(), false),
        ] {
            let container = Container {
                bind_sources: vec![source.into()],
                mounted: vec![(source.into(), "/m".into())],
                ..Container::default()
            };
            let own = Vec::from_iter(parse_mount_table(&(line(1, "/m") + &inner)));
            let found =
                find_lacking_submount(&container, &own, &find_permanent_mounts(fstab, &host));
            assert_eq!(found, is_missed.then(|| "/mnt/usb".into()), "{fstab}, {source}, {inner}");
        }
    }
}
