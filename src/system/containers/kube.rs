//! Finds out whether `podman kube play` pulls an image at each start, which would defeat a rollback.

use std::path::Path;

use lockkeeper_core::image_name::TaggedImageReference;
use lockkeeper_host::{regular_file::read_regular_file, trust::resolve_trusted_file};
use serde_json::Value;

use super::{
    ContainerError, EngineClient,
    reader::Reader,
    user_files::{MAX_FILE_MEGABYTES, choose_reader},
};

impl EngineClient {
    /// Returns what must change before the pods in the Kubernetes `file` can be updated.
    pub async fn find_obstacle_in_kube_file(
        &self,
        file: &Path,
        reader: &Reader<'_>,
    ) -> Result<Option<String>, ContainerError> {
        let version =
            self.api.version().await.map_err(self.request_error_mapper("tell its version"))?;
        // Some versions before 5 also pull other tags than `latest` by default.
        let is_old = version.version.is_none_or(|version| version.starts_with("4."));
        // A user's own helper has limits already.
        let fault = resolve_trusted_file(Path::new("/"), file)
            .err()
            .filter(|_| rustix::process::geteuid().is_root());
        let documents = match read_regular_file(file, MAX_FILE_MEGABYTES) {
            Ok(text) => {
                reader
                    .parse_yaml(fault.as_ref().map(choose_reader), &String::from_utf8_lossy(&text))
                    .await
            }
            Err(error) => Err(error.to_string()),
        };
        Ok(match documents {
            Err(why) => Some(format!("cannot read {}: {why}", file.display())),
            Ok(documents) => documents
                .iter()
                .find_map(|document| find_pulled_image(document, is_old))
                .map(|image| {
                    format!(
                        "{} pulls {image} at each start, which defeats a rollback: set \
                         `imagePullPolicy: IfNotPresent`",
                        file.display()
                    )
                }),
        })
    }
}

fn find_pulled_image(document: &Value, is_old: bool) -> Option<&str> {
    let pods = [&document["spec"], &document["spec"]["template"]["spec"]];
    let mut containers = pods.into_iter().filter_map(|pod| pod["containers"].as_array()).flatten();
    containers.find_map(|container| {
        let image = container["image"].as_str()?;
        let is_pulled = match container["imagePullPolicy"].as_str().map(str::to_lowercase) {
            Some(policy) => !matches!(&*policy, "ifnotpresent" | "missing" | "never"),
            None => is_old || TaggedImageReference::parse(image)?.tag == "latest",
        };
        TaggedImageReference::parse(image).filter(|_| is_pulled).map(|_| image)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::yaml;

    #[test]
    fn the_default_policy_depends_on_the_tag_and_on_podman() {
        for (container, expected) in [
            ("image: 'web:1'", [false, true]),
            ("image: web", [true, true]),
            ("image: localhost/web", [false, false]),
            ("image: web, imagePullPolicy: IfNotPresent", [false, false]),
            ("image: 'web:1', imagePullPolicy: Always", [true, true]),
        ] {
            for start in ["spec: ", "spec:\n template:\n  spec: "] {
                let document =
                    &yaml::read_documents(&format!("{start}{{containers: [{{{container}}}]}}"))
                        .unwrap()[0];
                assert_eq!(
                    [false, true].map(|is_old| find_pulled_image(document, is_old).is_some()),
                    expected,
                    "{container}"
                );
            }
        }
    }
}
