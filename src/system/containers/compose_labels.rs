//! Reads the labels that Compose gives its containers.

use std::{collections::HashMap, path::PathBuf};

use lockkeeper_workloads::container::{ComposeLabels, ComposeOrigin, ComposeSource};

/// Reads a container's Compose labels. Compose and podman-compose use the same labels, but older
/// versions omit `depends_on`.
pub(super) fn parse_compose_labels(labels: &HashMap<String, String>) -> Option<ComposeLabels> {
    let label = |name: &str| labels.get(&format!("com.docker.compose.{name}")).map(String::as_str);
    Some(ComposeLabels::new(label("project")?, label("service")?, label("depends_on")))
}

/// Returns `None` for a container of `compose run`, and for one that has only inherited the labels of
/// an image that Compose has built.
pub(super) fn parse_compose_origin(labels: &HashMap<String, String>) -> Option<ComposeOrigin> {
    let label = |name: &str| labels.get(&format!("com.docker.compose.{name}")).map(String::as_str);
    let directory =
        PathBuf::from(label("project.working_dir").filter(|_| label("oneoff") != Some("True"))?);
    // Older versions store the paths as they were typed, so they may be relative.
    let paths = |list: &str| list.split_terminator(',').map(|file| directory.join(file)).collect();
    let files = paths(label("project.config_files")?);
    let env_files = paths(label("project.environment_file").unwrap_or_default());
    let source = ComposeSource { directory, files, env_files };
    let is_compose_1 = label("version").is_some_and(|version| version.starts_with("1."));
    Some(ComposeOrigin { source, config_hash: label("config-hash")?.to_owned(), is_compose_1 })
}
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compose_files_are_resolved_against_the_project_directory() {
        let origin = |oneoff: &str| {
            let labels = [
                ("project.working_dir", "/srv/shop"),
                ("project.config_files", "compose.yml,/etc/shop.yml"),
                ("config-hash", "0a"),
                ("oneoff", oneoff),
            ];
            let labels =
                labels.map(|(key, value)| (format!("com.docker.compose.{key}"), value.to_owned()));
            parse_compose_origin(&labels.into())
        };
        let ComposeSource { files, env_files, .. } = origin("False").unwrap().source;
        assert_eq!(files, ["/srv/shop/compose.yml", "/etc/shop.yml"].map(PathBuf::from));
        assert!(env_files.is_empty() && origin("True").is_none());
    }
}
