//! Renders the shipped confd resources, and validates the output with the real nginx and haproxy.

use std::{
    fs,
    path::{Path, PathBuf},
};

use lockkeeper_config::confd::{TemplateResource, load_template_resources};
use lockkeeper_rebootctl::confd::{ConfdSyncOutcome, sync_confd_resource};
use lockkeeper_template::TemplateEtcdKeys;

/// A copy of the shipped resources that writes to a temporary directory, and logs reloads instead
/// of performing them.
struct Bench {
    dir: tempfile::TempDir,
    resources: Vec<TemplateResource>,
}

impl Bench {
    fn new() -> Self {
        let shipped =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("units/usr/share/lockkeeper/confd");
        let dir = tempfile::tempdir().unwrap();
        let temp_dir = dir.path().display().to_string();
        for subdir in ["conf.d", "templates"] {
            fs::create_dir(dir.path().join(subdir)).unwrap();
            for file in fs::read_dir(shipped.join(subdir)).unwrap() {
                let file = file.unwrap().path();
                let text = fs::read_to_string(&file).unwrap();
                let text = text
                    .replace("/usr/share/lockkeeper/confd", &shipped.display().to_string())
                    .replace("/etc/nginx/conf.d", &temp_dir)
                    .replace("/etc/haproxy", &temp_dir)
                    .replace(
                        "systemctl try-reload-or-restart",
                        &format!("echo >> {temp_dir}/reloads"),
                    );
                fs::write(dir.path().join(subdir).join(file.file_name().unwrap()), text).unwrap();
            }
        }
        fs::write(dir.path().join("haproxy.cfg"), HAPROXY_CONFIG).unwrap();
        let (resources, bad) = load_template_resources(dir.path(), None).unwrap();
        assert!(bad.is_empty(), "{bad:?}");
        Self { dir, resources }
    }

    fn resource(&self, name: &str) -> &TemplateResource {
        let named =
            |resource: &&TemplateResource| resource.file.file_stem().is_some_and(|s| s == name);
        self.resources.iter().find(named).unwrap()
    }

    fn rendered(&self, name: &str) -> String {
        fs::read_to_string(&self.resource(name).dest).unwrap()
    }

    fn reloads(&self) -> Vec<String> {
        let text = fs::read_to_string(self.dir.path().join("reloads")).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    fn hidden_files(&self) -> Vec<PathBuf> {
        let all = fs::read_dir(self.dir.path()).unwrap().map(|entry| entry.unwrap().path());
        all.filter(|p| p.file_name().unwrap().to_string_lossy().starts_with('.')).collect()
    }
}

const HAPROXY_CONFIG: &str = "defaults\n    mode http\n    timeout connect 1s\n    timeout client 1s\n    \
    timeout server 1s\nfrontend all\n    bind 127.0.0.1:8080\n    default_backend web\n";

fn keys(services: [&str; 3]) -> TemplateEtcdKeys {
    let node = |(index, service): (usize, &str)| {
        let address = ["192.0.2.1", "[2001:db8::2]", "127.0.0.1"][index];
        let node = ["ab01", "cd23", "ef45"][index];
        let key = |kind: &str, value: &str| (format!("/{kind}/{node}"), value.to_owned());
        [
            key("service", service),
            key("address", address),
            key("name", &format!("web-{}", index + 1)),
        ]
    };
    services.into_iter().enumerate().flat_map(node).collect()
}

#[tokio::test]
async fn nginx_gets_the_in_service_nodes_and_never_an_empty_list() {
    let bench = Bench::new();
    let nginx = bench.resource("nginx");
    let one_draining = keys(["in-service", "in-service", "draining"]);
    assert_eq!(sync_confd_resource(nginx, &one_draining).await.unwrap(), ConfdSyncOutcome::Updated);
    let rendered = bench.rendered("nginx");
    let expected = "upstream web {\n    server 192.0.2.1:8080; # web-1\n    \
        server [2001:db8::2]:8080; # web-2\n    # web-3 is left out (draining)\n}\n";
    assert!(rendered.ends_with(expected), "{rendered}");
    assert_eq!(
        sync_confd_resource(nginx, &one_draining).await.unwrap(),
        ConfdSyncOutcome::Unchanged
    );
    assert_eq!(bench.reloads(), ["nginx.service"]);

    let error =
        sync_confd_resource(nginx, &keys(["down", "draining", "draining"])).await.unwrap_err();
    let message = lockkeeper_core::error::format_error_chain(&error);
    assert!(
        message.contains("check_cmd failed") && message.contains("no servers are inside"),
        "{message}"
    );
    assert_eq!((bench.rendered("nginx"), bench.reloads().len()), (rendered, 1));
    assert_eq!(bench.hidden_files(), [""; 0].map(PathBuf::from));
}

#[tokio::test]
async fn haproxy_gets_the_in_service_nodes_and_never_an_empty_list() {
    let bench = Bench::new();
    let haproxy = bench.resource("haproxy");
    sync_confd_resource(haproxy, &keys(["down", "in-service", "in-service"])).await.unwrap();
    let rendered = bench.rendered("haproxy");
    let expected = "backend web\n    # web-1 is left out (down)\n    \
        server cd23 [2001:db8::2]:8080 check # web-2\n    server ef45 127.0.0.1:8080 check # web-3\n";
    assert!(rendered.ends_with(expected), "{rendered}");
    assert_eq!(bench.reloads(), ["haproxy.service"]);
    let error = sync_confd_resource(haproxy, &keys(["down"; 3])).await.unwrap_err();
    let message = lockkeeper_core::error::format_error_chain(&error);
    assert!(message.contains(": no machine is in service"), "{message}");
    assert_eq!((bench.rendered("haproxy"), bench.reloads().len()), (rendered, 1));
}

#[tokio::test]
async fn a_node_without_a_published_address_is_left_out() {
    let bench = Bench::new();
    let nodes = [("/service/ab01", "in-service"), ("/service/cd23", "in-service")];
    let addresses = [("/address/ab01", "192.0.2.1")];
    let keys = nodes.into_iter().chain(addresses).map(|(k, v)| (k.to_owned(), v.to_owned()));
    sync_confd_resource(bench.resource("nginx"), &keys.collect()).await.unwrap();
    let rendered = bench.rendered("nginx");
    assert!(rendered.contains("server 192.0.2.1:8080; # ab01"), "{rendered}");
    assert!(rendered.contains("# cd23 is left out"), "{rendered}");
}
