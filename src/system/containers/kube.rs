//! Finds out whether `podman kube play` pulls an image at each start, which would defeat a rollback.

use std::{fs, path::Path};

use lockkeeper_core::image_name::TaggedImageReference;
use serde_json::Value;

use super::{ContainerError, EngineClient, yaml};

impl EngineClient {
    /// Returns what must change before the pods in the Kubernetes `file` can be updated.
    pub async fn find_obstacle_in_kube_file(
        &self,
        file: &Path,
    ) -> Result<Option<String>, ContainerError> {
        let version =
            self.api.version().await.map_err(self.request_error_mapper("tell its version"))?;
        // Some versions before 5 also pull other tags than `latest` by default.
        let is_old = version.version.is_none_or(|version| version.starts_with("4."));
        let text = fs::read_to_string(file).map_err(|error| error.to_string());
        Ok(match text.and_then(|text| yaml::read_documents(&text)) {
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
