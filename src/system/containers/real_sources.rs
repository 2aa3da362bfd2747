//! Finds where the data of a running container really is. The source of a mount may be a symbolic link, or a volume
//! that is itself a bind mount. That takes only the kernel's tables, because the file system may hang.

use std::{fs, path::PathBuf, time::Duration};

use lockkeeper_host::{
    disks::hangs,
    mounts::{Mount, find_mount_containing_path, parse_mount_table},
};
use lockkeeper_workloads::container::Container;

/// A rootless engine has its own copies of these.
const SYSTEM_DIRS: [&str; 6] = ["/dev", "/etc", "/proc", "/run", "/sys", "/var/run"];
/// Long enough for a disk to spin up.
const FILE_SYSTEM_TIMEOUT: Duration = Duration::from_secs(20);

pub fn add_real_sources(containers: &mut [Container]) {
    let read = |process: &str| fs::read_to_string(format!("/proc/{process}/mountinfo")).ok();
    let Some(host) = read("1") else { return };
    let host = Vec::from_iter(parse_mount_table(&host));
    for container in containers.iter_mut().filter(|container| !container.mounted.is_empty()) {
        (container.real_sources, container.detached_source) = find_real_sources(
            container,
            &read(&container.pid.to_string()).unwrap_or_default(),
            &host,
        );
    }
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
    own: &str,
    host: &[Mount],
) -> (Vec<PathBuf>, Option<PathBuf>) {
    let (mut found, mut detached) = (Vec::new(), None);
    for (source, destination) in &container.mounted {
        let Some(mount) = parse_mount_table(own).rfind(|mount| mount.mount_point == *destination)
        else {
            continue;
        };
        let is_bind = container.bind_sources.contains(source);
        // A volume's own mount exists only while its container runs.
        let others = host.iter().filter(|other| is_bind || other.mount_point != *source);
        let paths: Vec<PathBuf> =
            others.filter_map(|other| other.path_to_root_of(&mount)).collect();
        // A file system that has come after the container covers the path. One of autofs goes when it is idle.
        let leads_there = |path: &PathBuf| {
            let visible = find_mount_containing_path(host, path);
            visible.is_some_and(|visible| visible.path_to_root_of(&mount).as_ref() == Some(path))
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
            assert_eq!(
                find_real_sources(&container, &line(root, "/data"), &host).0,
                Vec::from_iter(expected.iter().map(PathBuf::from))
            );
            let detached = find_real_sources(&container, &line(root, "/data"), &[]).1;
            assert_eq!(detached, is_bind.then(|| source.into()));
        }
    }
}
