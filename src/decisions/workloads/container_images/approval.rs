//! Decides what root approves of a Compose project that others can change, and shows it.
//!
//! Root has created the project's containers, so what they confirm gives nobody new rights. All else needs root's
//! word.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::compose_model::{ServiceModels, ServiceRole, entries};

/// The parts of a model that services refer to by name. Compose's hash of a service has only that name.
const SHARED_PARTS: [&str; 4] = ["volumes", "networks", "secrets", "configs"];
/// Keeps a secret's variable, such as `LD_PRELOAD`, from meaning anything else to Compose.
const VARIABLE_PREFIX: &str = "LOCKKEEPER_";

/// For each service that has a container: the names of its volumes and networks, and the paths that it mounts.
pub type Attachments = BTreeMap<String, BTreeSet<String>>;

/// The executor's answer to `rebootctl allow DIRECTORY`.
#[derive(Debug, Serialize, Deserialize)]
pub struct ApprovalAnswer {
    /// The model, or its changes since the last approval.
    pub shown: String,
    pub outcome: ApprovalOutcome,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum ApprovalOutcome {
    /// The projects with these names.
    Approved(Vec<String>),
    /// Root must confirm the models with this digest.
    Unconfirmed(String),
    Refused(String),
}

fn has_to_exist(name: &str, services: &ServiceModels) -> bool {
    services[name].role == ServiceRole::OneShot
        || services.values().any(|other| other.needs.contains_key(name))
}

/// Reduces Compose's `model` to what an update may use. Returns the variables that its secrets come from.
///
/// # Errors
/// If the model would still depend on the project's files.
pub fn reduce_model(
    model: &mut Value,
    services: &ServiceModels,
    attached: &Attachments,
) -> Result<BTreeSet<String>, String> {
    let parts = model.as_object_mut().ok_or("Compose has printed no model of it")?;
    parts.retain(|key, _| !key.starts_with("x-"));
    if let Some(all) = parts.get_mut("services").and_then(Value::as_object_mut) {
        all.retain(|name, _| attached.contains_key(name) || has_to_exist(name, services));
        for (name, service) in all {
            let mut keys = ["label_file", "env_file"].into_iter();
            if let Some(key) = keys.find(|key| !service[key][0].is_null()) {
                return Err(format!(
                    "Compose would read the {key} of its service {name} at each start: move what is in it to the Compose file"
                ));
            }
        }
    }
    let mut variables = BTreeSet::new();
    let secrets = parts.iter_mut().filter(|(key, _)| SHARED_PARTS.contains(&key.as_str()));
    for secret in
        secrets.filter_map(|(_, all)| all.as_object_mut()).flat_map(|all| all.values_mut())
    {
        if let Some(Value::String(name)) = secret.get_mut("environment") {
            if !name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_') {
                return Err(format!("{name:?} is not the name of a variable"));
            }
            variables.insert(name.clone());
            name.insert_str(0, VARIABLE_PREFIX);
        }
    }
    Ok(variables)
}

/// Removes the `/tcp` that Compose 1 prints after some ports, although it hashes them as they were written.
/// Returns whether there was any.
pub fn remove_default_protocols(model: &mut Value) -> bool {
    let mut has_changed = false;
    for service in model["services"].as_object_mut().into_iter().flat_map(|all| all.values_mut()) {
        for port in service.get_mut("ports").and_then(Value::as_array_mut).into_iter().flatten() {
            if let Some(bare) = port.as_str().and_then(|text| text.strip_suffix("/tcp")) {
                (*port, has_changed) = (bare.into(), true);
            }
        }
    }
    has_changed
}

/// Returns the file of variables for a reduced `model`. `values` has those of its secrets, as Compose prints them.
#[must_use]
pub fn format_variables(model: &Value, values: &Value) -> String {
    let services = entries(&model["services"]).map(|(_, service)| &service["profiles"]);
    let profiles = services.filter_map(Value::as_array).flatten().filter_map(Value::as_str);
    let profiles = Vec::from_iter(profiles.collect::<BTreeSet<_>>()).join(",");
    let line = |name: &str, value: &str| {
        format!("{name}=\"{}\"\n", value.replace('\\', r"\\").replace('"', "\\\""))
    };
    let secrets = entries(values).map(|(name, value)| {
        line(&format!("{VARIABLE_PREFIX}{name}"), value.as_str().unwrap_or_default())
    });
    secrets.chain([line("COMPOSE_PROFILES", &profiles)]).collect()
}

/// Lists the parts of `model` that no container confirms, although Compose finds no difference.
#[must_use]
pub fn find_unconfirmed(
    (project, model): (&str, &Value),
    services: &ServiceModels,
    attached: &Attachments,
) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for (name, service) in entries(&model["services"]) {
        let Some(own) = attached.get(name) else {
            found.extend(has_to_exist(name, services).then(|| format!("services.{name}")));
            continue;
        };
        for part in SHARED_PARTS {
            for key in references(service, part) {
                let Some(shared) = model[part].get(key) else { continue };
                let default = format!("{project}_{key}");
                let wanted = match part {
                    "volumes" | "networks" => shared["name"].as_str().or(Some(&default)),
                    // Without a file, it is only text that is copied into the container.
                    _ => shared["file"].as_str(),
                };
                if wanted.is_some_and(|wanted| !own.contains(wanted)) {
                    found.insert(format!("{part}.{key}"));
                }
            }
        }
    }
    found
}

/// Returns the keys in `part` of the model that `service` uses.
fn references<'a>(service: &'a Value, part: &str) -> Vec<&'a str> {
    let key = |item: &'a Value| {
        item.as_str().map_or_else(|| item["source"].as_str(), |short| short.split(':').next())
    };
    match &service[part] {
        Value::Object(all) => all.keys().map(String::as_str).collect(),
        Value::Array(all) => all.iter().filter_map(key).collect(),
        _ if part == "networks" && service["network_mode"].is_null() => vec!["default"],
        _ => Vec::new(),
    }
}

/// Shows `model`, or how it differs from the one that was approved `before`. `unconfirmed` is from
/// [`find_unconfirmed`], and is always shown whole.
#[must_use]
pub fn show_model(
    (project, model): (&str, &Value),
    before: Option<&Value>,
    unconfirmed: &BTreeSet<String>,
) -> String {
    let (new, old) = (settings(model), before.map_or_default(settings));
    let mut lines = String::new();
    let mut add = |mark, (path, value): &Setting| {
        let is_doubted = unconfirmed.contains(&path[..path.len().min(2)].join("."));
        // Passwords stay out of the logs of scripts.
        let is_hidden = !is_doubted
            && path.get(2).is_some_and(|key| ["environment", "content"].contains(&&**key));
        match mark {
            ' ' if before.is_some() && !is_doubted => Ok(()),
            _ if is_hidden => writeln!(lines, "{mark} {}: (hidden)", path.join(".")),
            _ => writeln!(lines, "{mark} {}: {value}", path.join(".")),
        }
    };
    for setting in old.union(&new) {
        let _ = match (old.contains(setting), new.contains(setting)) {
            (_, false) => add('-', setting),
            (false, _) if before.is_some() => add('+', setting),
            _ => add(' ', setting),
        };
    }
    let heading = match before {
        None => "would run this with root's rights:",
        Some(_) if old == new => "is as it was last approved.",
        Some(_) => "has changed since its last approval:",
    };
    let mut text = format!("Compose project {project} {heading}\n{lines}");
    if !unconfirmed.is_empty() {
        let names: Vec<_> =
            unconfirmed.iter().map(|name| name.escape_debug().to_string()).collect();
        let _ =
            writeln!(text, "No container shows that root has started these: {}", names.join(", "));
    }
    text
}

/// The keys that lead to a value, and the value as JSON.
type Setting = (Vec<String>, String);

fn settings(model: &Value) -> BTreeSet<Setting> {
    let (mut found, mut rest) = (BTreeSet::new(), vec![(Vec::<String>::new(), model)]);
    while let Some((path, value)) = rest.pop() {
        let below = |key: &str| [path.clone(), vec![key.escape_debug().to_string()]].concat();
        match value {
            Value::Object(all) if !all.is_empty() => {
                let is_unset = |key: &str, value: &Value| {
                    value.is_null() && ["command", "entrypoint"].contains(&key)
                };
                let set = all.iter().filter(|(key, value)| !is_unset(key, value));
                rest.extend(set.map(|(key, value)| (below(key), value)));
            }
            Value::Array(all) if all.iter().any(Value::is_object) => {
                found.extend(all.iter().map(|item| (path.clone(), item.to_string())));
            }
            _ => drop(found.insert((path, value.to_string()))),
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::container_images::compose_model::read_services;

    fn sample() -> (Value, Attachments) {
        let web = json!({
            "image": "web", "command": null, "environment": {"PASSWORD": "a"}, "profiles": ["shop"],
            "volumes": [{"type": "volume", "source": "data"}, "old:/old:rw", "/srv:/srv"],
            "secrets": [{"source": "key"}, {"source": "token"}],
        });
        let model = json!({
            "services": {"web": web, "unused": {"image": "web", "restart": "always"}},
            "volumes": {"data": {"name": "shop_data"}, "old": {}},
            "networks": {"default": {"name": "shop_default"}},
            "secrets": {"key": {"file": "/srv/key"}, "token": {"environment": "LD_PRELOAD"}},
            "x-common": {"a": 1},
        });
        let own = ["shop_data", "shop_old", "shop_default", "/srv/key"].map(str::to_owned);
        (model, [("web".to_owned(), own.into())].into())
    }

    #[test]
    fn volumes_networks_secrets_and_jobs_need_a_container_that_confirms_them() {
        for (pointer, value, expected) in [
            ("/x-common", json!(1), ""),
            ("/services/unused/image", json!("other"), ""),
            ("/services/web/command", json!(["job"]), "services.unused"),
            ("/services/web", json!({"depends_on": {"unused": {}}}), "services.unused"),
            ("/volumes/data/name", json!("bank_data"), "volumes.data"),
            ("/volumes/old", json!({"name": "bank_data"}), "volumes.old"),
            ("/networks/default/name", json!("bank_default"), "networks.default"),
            ("/secrets/key/file", json!("/etc/shadow"), "secrets.key"),
            ("/secrets/token", json!({"file": "/etc/shadow"}), "secrets.token"),
        ] {
            let (mut model, attached) = sample();
            *model.pointer_mut(pointer).unwrap() = value;
            let mut services = read_services(&model);
            if pointer.ends_with("command") {
                services.get_mut("unused").unwrap().role = ServiceRole::OneShot;
            }
            reduce_model(&mut model, &services, &attached).unwrap();
            let found = find_unconfirmed(("shop", &model), &services, &attached);
            assert_eq!(Vec::from_iter(found).join(" "), expected, "{pointer}");
            let is_kept = model["services"].get("unused").is_some();
            assert_eq!(is_kept, expected == "services.unused", "{pointer}");
        }
    }

    #[test]
    fn the_copy_needs_no_file_and_gets_only_the_variables_of_its_secrets() {
        let (mut model, attached) = sample();
        let services = read_services(&model);
        let names = reduce_model(&mut model, &services, &attached).unwrap();
        assert_eq!(Vec::from_iter(names), ["LD_PRELOAD"]);
        assert_eq!(model["secrets"]["token"]["environment"], "LOCKKEEPER_LD_PRELOAD");
        assert_eq!(
            format_variables(&model, &json!({"LD_PRELOAD": "a\\\"\nB=$$"})),
            "LOCKKEEPER_LD_PRELOAD=\"a\\\\\\\"\nB=$$\"\nCOMPOSE_PROFILES=\"shop\"\n"
        );
        model["secrets"]["token"]["environment"] = json!("A=1\nB");
        assert!(reduce_model(&mut model, &services, &attached).is_err());
        let (mut model, _) = sample();
        model["services"]["web"]["label_file"] = json!(["/home/guest/labels"]);
        assert!(reduce_model(&mut model, &services, &attached).unwrap_err().contains("label_file"));
    }

    #[test]
    fn a_change_is_shown_line_by_line_and_a_key_cannot_forge_one() {
        let (before, _) = sample();
        let whole = show_model(("shop", &before), None, &BTreeSet::new());
        assert!(whole.contains("\n  services.web.image: \"web\"\n"), "{whole}");
        assert!(whole.contains("PASSWORD: (hidden)") && !whole.contains("command"), "{whole}");
        let mut model = before.clone();
        model["services"]["web"]["environment"]["PASSWORD"] = json!("b");
        model["services"]["unused"]["environment"] = json!({"A\n+ B": "c"});
        let shown =
            show_model(("shop", &model), Some(&before), &["services.unused".to_owned()].into());
        let expected = r#"Compose project shop has changed since its last approval:
+ services.unused.environment.A\n+ B: "c"
  services.unused.image: "web"
  services.unused.restart: "always"
- services.web.environment.PASSWORD: (hidden)
+ services.web.environment.PASSWORD: (hidden)
No container shows that root has started these: services.unused
"#;
        assert_eq!(shown, expected);
    }
}
