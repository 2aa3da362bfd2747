//! Reads the current user's login to a registry, as `docker login` or `podman login` has stored it. Errors are
//! dropped, because their texts could quote a password.

use std::{fs, path::Path, time::Duration};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use lockkeeper_core::image_name::DOCKER_HUB;
use lockkeeper_host::trust::resolve_trusted_program;
use lockkeeper_systemd::scripts::{self, ScriptSpec};
use lockkeeper_workloads::container_images::newer_tags::RegistryLogin;
use rustix::process::geteuid;
use serde_json::Value;
use zbus::Connection;

const HELPER_DIRS: [&str; 2] = ["/usr/local/bin", "/usr/bin"];
const HELPER_TIMEOUT: Duration = Duration::from_secs(60);
/// The name under which Docker stores the login to Docker Hub.
const DOCKER_HUB_LOGIN_NAME: &str = "https://index.docker.io/v1/";

/// Returns the current user's home directory, in which the engines look for logins.
pub(super) fn own_home() -> String {
    let home = std::env::home_dir().filter(|_| !geteuid().is_root());
    home.map_or_else(|| "/root".to_owned(), |home| home.display().to_string())
}

/// Returns the login to `registry`, if there is one that can be read.
pub async fn find_login(bus: &Connection, registry: &str) -> Option<RegistryLogin> {
    let server = if registry == DOCKER_HUB { DOCKER_HUB_LOGIN_NAME } else { registry };
    let (home, uid) = (own_home(), geteuid().as_raw());
    for file in [
        format!("{home}/.docker/config.json"),
        format!("/run/containers/{uid}/auth.json"),
        format!("/run/user/{uid}/containers/auth.json"),
        format!("{home}/.config/containers/auth.json"),
    ] {
        let config: Value =
            serde_json::from_slice(&fs::read(file).unwrap_or_default()).unwrap_or_default();
        let helper = config["credHelpers"][server].as_str().or(config["credsStore"].as_str());
        let login = match helper {
            Some(helper) => ask_helper(bus, helper, server).await,
            None => [server, registry]
                .iter()
                .find_map(|name| decode(config["auths"][name]["auth"].as_str()?)),
        };
        if login.is_some() {
            return login;
        }
    }
    None
}

fn decode(auth: &str) -> Option<RegistryLogin> {
    let text = String::from_utf8(STANDARD.decode(auth).ok()?).ok()?;
    let (user, password) = text.split_once(':')?;
    Some(RegistryLogin { user: user.to_owned(), password: password.to_owned() })
}

async fn ask_helper(bus: &Connection, helper: &str, server: &str) -> Option<RegistryLogin> {
    let path = |dir| Path::new(dir).join(format!("docker-credential-{helper}"));
    let is_trusted = |path: &_| resolve_trusted_program(Path::new("/"), path).is_ok();
    let spec = ScriptSpec {
        unit: "lockkeeper-login.service",
        description: "lockkeeper: credential helper",
        program: &HELPER_DIRS.iter().map(path).find(|path| is_trusted(path.as_path()))?,
        arguments: &["get"],
        environment: &[&format!("HOME={}", own_home())],
        input: server.as_bytes(),
        limit: HELPER_TIMEOUT,
    };
    let output = scripts::run_script_in_unit(bus, &spec).await.ok()?.output;
    // The output includes the helper's standard error.
    serde_json::Deserializer::from_str(&output[output.find('{')?..]).into_iter().next()?.ok()
}
