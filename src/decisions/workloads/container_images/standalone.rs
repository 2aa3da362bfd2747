//! Derives from a container of a plain `docker run` the request that creates it again.
//!
//! It works on Docker's JSON, so that settings which lockkeeper does not know are kept too.

use core::net::Ipv4Addr;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

/// The settings of a container that an image has defaults for.
const IMAGE_DEFAULTS: [&str; 11] = [
    "Cmd",
    "Entrypoint",
    "Env",
    "ExposedPorts",
    "Healthcheck",
    "Labels",
    "Shell",
    "StopSignal",
    "User",
    "Volumes",
    "WorkingDir",
];
/// The parts of a network endpoint that are settings, and not state.
const ENDPOINT_SETTINGS: [&str; 5] =
    ["Aliases", "DriverOpts", "GwPriority", "IPAMConfig", "MacAddress"];

/// A container that is being replaced. The one that does not run is kept under another name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandaloneContainer {
    pub name: String,
    pub old_id: String,
    /// Docker's `RestartPolicy`, which only the container that runs has.
    pub restart_policy: Value,
}

impl StandaloneContainer {
    /// Returns the names of the old and of the new container while they do not run.
    #[must_use]
    pub fn spare_names(&self) -> [String; 2] {
        ["old", "new"].map(|which| format!("{}-lockkeeper-{which}", self.name))
    }
}

fn is_unset(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(flag) => !flag,
        Value::Number(number) => number.as_i64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn fields(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

/// Returns why no other container can take the place of the `inspected` one.
#[must_use]
pub fn find_irreproducible_setting(inspected: &Value) -> Option<&'static str> {
    let host = &inspected["HostConfig"];
    let mut ports = fields(&host["PortBindings"]).flat_map(|(_, bindings)| items(bindings));
    let has_random_port = ports.any(|port| is_unset(&port["HostPort"]) || port["HostPort"] == "0");
    if host["AutoRemove"] == true {
        Some("it cannot be kept for a rollback: run it without --rm")
    } else if host["PublishAllPorts"] == true || has_random_port {
        Some("a new container would get other ports: publish fixed ones")
    } else if !is_unset(&host["Links"]) || !is_unset(&host["VolumesFrom"]) {
        Some("--link and --volumes-from cannot be reproduced: use a Compose project")
    } else {
        None
    }
}

/// Returns the body of the request that creates a container with the settings of the `inspected` one,
/// but without the defaults of the inspected `image` that it runs.
#[must_use]
pub fn creation_request(inspected: &Value, image: &Value) -> Value {
    let (own, defaults) = (&inspected["Config"], &image["Config"]);
    let (mut config, mut host) =
        (own.as_object().cloned().unwrap_or_default(), inspected["HostConfig"].clone());
    let is_same =
        |key: &str| own[key] == defaults[key] || (is_unset(&own[key]) && is_unset(&defaults[key]));
    for key in IMAGE_DEFAULTS {
        let added = |(name, value): &(&String, &Value)| {
            defaults[key].get(name) != Some(value) || host["PortBindings"].get(name).is_some()
        };
        let value = match (key, &own[key]) {
            // Docker takes the image's command only together with its entry point.
            ("Cmd", value) if !is_same("Entrypoint") => value.clone(),
            ("Entrypoint", value) if !is_same(key) && is_unset(value) => json!([""]),
            ("Env", all) => items(all)
                .filter(|one| !items(&defaults[key]).any(|known| known == *one))
                .cloned()
                .collect(),
            (_, all @ Value::Object(_)) => fields(all)
                .filter(added)
                .map(|(name, value)| (name.clone(), value.clone()))
                .collect(),
            _ if is_same(key) => Value::Null,
            (_, value) => value.clone(),
        };
        config.insert(key.to_owned(), value);
    }
    let short_id = inspected["Id"].as_str().and_then(|id| id.get(..12)).unwrap_or_default();
    let joins_network =
        host["NetworkMode"].as_str().is_some_and(|mode| mode.starts_with("container:"));
    if own["Hostname"] == short_id || joins_network || host["UTSMode"] == "host" {
        config.remove("Hostname");
    }
    config.retain(|key, value| !is_unset(value) || key == "StopTimeout");
    keep_anonymous_volumes(inspected, &mut host);
    let networks = fields(&inspected["NetworkSettings"]["Networks"]);
    let endpoints: Map<_, _> = networks
        .map(|(name, endpoint)| (name.clone(), endpoint_settings(endpoint, short_id)))
        .collect();
    config.insert("HostConfig".to_owned(), host);
    config.insert("NetworkingConfig".to_owned(), json!({"EndpointsConfig": endpoints}));
    config.into()
}

/// Names the volumes that Docker has made for the container, which would otherwise be recreated.
fn keep_anonymous_volumes(inspected: &Value, host: &mut Value) {
    let mut binds: Vec<Value> = items(&host["Binds"]).cloned().collect();
    for volume in items(&inspected["Mounts"]).filter(|mount| mount["Type"] == "volume") {
        let (Some(name), Some(path)) = (volume["Name"].as_str(), volume["Destination"].as_str())
        else {
            continue;
        };
        let is_there = |target: Option<&str>| {
            target.is_some_and(|target| target.trim_end_matches('/') == path)
        };
        let mut mounts = host.get_mut("Mounts").and_then(Value::as_array_mut).into_iter().flatten();
        if let Some(mount) = mounts.find(|mount| is_there(mount["Target"].as_str())) {
            mount["Source"] = name.into();
        } else if !binds
            .iter()
            .filter_map(Value::as_str)
            .any(|bind| is_there(bind.split(':').nth(1)))
        {
            let mode = if volume["RW"] == false { ":ro" } else { "" };
            binds.push(format!("{name}:{path}{mode}").into());
        }
    }
    if let Some(host) = host.as_object_mut().filter(|_| !binds.is_empty()) {
        host.insert("Binds".to_owned(), binds.into());
    }
}

fn endpoint_settings(endpoint: &Value, short_id: &str) -> Value {
    let mut settings = ENDPOINT_SETTINGS.map(|key| (key, endpoint[key].clone()));
    // Docker before version 28 derives a MAC address from the IP address, which may change.
    let address = endpoint["IPAddress"].as_str().and_then(|text| text.parse::<Ipv4Addr>().ok());
    let derived = address
        .map(|ip| ip.octets())
        .map(|[a, b, c, d]| format!("02:42:{a:02x}:{b:02x}:{c:02x}:{d:02x}"));
    for (key, value) in &mut settings {
        match *key {
            "Aliases" => {
                *value = items(value).filter(|alias| *alias != short_id).cloned().collect();
            }
            "MacAddress" if value.as_str() == derived.as_deref() => *value = Value::Null,
            _ => {}
        }
    }
    settings.into_iter().filter(|(_, value)| !is_unset(value)).collect()
}

/// Returns the name of a setting in `request` that the container `created` from it lacks.
#[must_use]
pub fn find_lost_setting(request: &Value, created: &Value) -> Option<String> {
    fields(request).find_map(|(key, wanted)| match key.as_str() {
        "HostConfig" => fields(wanted)
            .find(|(name, value)| !includes(&created[key][name], value))
            .map(|(name, _)| name.clone()),
        "NetworkingConfig" => {
            let found = &created["NetworkSettings"]["Networks"];
            let mut networks = fields(&wanted["EndpointsConfig"]);
            let lost = networks.find(|(name, endpoint)| {
                found.get(name).is_none_or(|found| !includes(found, endpoint))
            });
            lost.map(|(name, _)| format!("network {name}"))
        }
        _ => (*wanted != json!([""]) && !includes(&created["Config"][key], wanted))
            .then(|| key.clone()),
    })
}

/// Returns whether `found` has everything that `wanted` sets.
fn includes(found: &Value, wanted: &Value) -> bool {
    match wanted {
        Value::Object(all) => all.iter().all(|(name, value)| includes(&found[name], value)),
        Value::Array(all) => {
            all.iter().all(|element| items(found).any(|item| includes(item, element)))
        }
        _ => found == wanted || is_unset(wanted),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn image() -> Value {
        json!({"Config": {
            "Env": ["PATH=/bin", "VERSION=1"], "Cmd": ["serve"], "Entrypoint": ["/init"], "User": "web",
            "Labels": {"version": "1"}, "ExposedPorts": {"80/tcp": {}, "443/tcp": {}}, "Volumes": {"/data": {}},
            "Healthcheck": {"Test": ["CMD", "probe"], "Interval": 5},
        }})
    }

    fn container() -> Value {
        let mut config = image()["Config"].clone();
        config["Env"] = json!(["TOKEN=x", "PATH=/bin", "VERSION=1"]);
        config["Labels"]["own"] = "yes".into();
        config["Healthcheck"]["Interval"] = 9.into();
        config["Hostname"] = "0123456789ab".into();
        config["Image"] = "web:1".into();
        json!({
            "Id": "0123456789abcdef",
            "Config": config,
            "HostConfig": {"Binds": ["logs:/logs/"], "PortBindings": {"80/tcp": [{"HostPort": "8080"}]}, "Future": 7},
            "Mounts": [
                {"Type": "volume", "Name": "logs", "Destination": "/logs", "RW": true},
                {"Type": "volume", "Name": "f00d", "Destination": "/data", "RW": true},
            ],
            "NetworkSettings": {"Networks": {"front": {
                "Aliases": ["0123456789ab", "www"], "IPAddress": "172.18.0.2", "MacAddress": "02:42:ac:12:00:02",
            }}},
        })
    }

    #[test]
    fn settings_and_volumes_are_kept_and_the_defaults_of_the_old_image_are_not() {
        let expected = json!({
            "Image": "web:1", "Env": ["TOKEN=x"], "Labels": {"own": "yes"}, "Healthcheck": {"Interval": 9},
            "ExposedPorts": {"80/tcp": {}},
            "HostConfig": {
                "Binds": ["logs:/logs/", "f00d:/data"], "PortBindings": {"80/tcp": [{"HostPort": "8080"}]}, "Future": 7,
            },
            "NetworkingConfig": {"EndpointsConfig": {"front": {"Aliases": ["www"]}}},
        });
        assert_eq!(creation_request(&container(), &image()), expected);
    }

    #[test]
    fn an_own_entry_point_keeps_the_command() {
        for (entry_point, expected) in
            [(json!(["/other"]), json!(["/other"])), (Value::Null, json!([""]))]
        {
            let mut own = container();
            own["Config"]["Entrypoint"] = entry_point;
            let request = creation_request(&own, &image());
            assert_eq!((&request["Entrypoint"], &request["Cmd"]), (&expected, &json!(["serve"])));
        }
    }

    #[test]
    fn settings_that_the_engine_has_dropped_are_found() {
        let (request, mut created) = (creation_request(&container(), &image()), container());
        created["HostConfig"] = request["HostConfig"].clone();
        assert_eq!(find_lost_setting(&request, &created), None);
        created["NetworkSettings"] = Value::Null;
        assert_eq!(find_lost_setting(&request, &created).unwrap(), "network front");
        created["HostConfig"]["Future"] = 0.into();
        assert_eq!(find_lost_setting(&request, &created).unwrap(), "Future");
    }

    #[test]
    fn containers_that_cannot_be_replaced_exactly_are_refused() {
        assert_eq!(find_irreproducible_setting(&container()), None);
        for host in [
            json!({"AutoRemove": true}),
            json!({"PortBindings": {"80/tcp": [{"HostPort": ""}]}}),
            json!({"VolumesFrom": ["data"]}),
        ] {
            assert!(find_irreproducible_setting(&json!({"HostConfig": host})).is_some(), "{host}");
        }
    }
}
