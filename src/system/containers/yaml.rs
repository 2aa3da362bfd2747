//! Converts YAML to JSON's values, for the programs that have no JSON.

use serde_json::Value;
use yaml_rust2::{Yaml, YamlLoader};

/// Returns the documents in `text`, or why it is not YAML.
pub(super) fn read_documents(text: &str) -> Result<Vec<Value>, String> {
    let documents = YamlLoader::load_from_str(text.trim_start_matches('\u{feff}'));
    Ok(documents.map_err(|error| error.to_string())?.into_iter().map(to_json).collect())
}

fn to_json(yaml: Yaml) -> Value {
    match yaml {
        Yaml::String(text) | Yaml::Real(text) => text.into(),
        Yaml::Integer(number) => number.into(),
        Yaml::Boolean(flag) => flag.into(),
        Yaml::Array(all) => all.into_iter().map(to_json).collect(),
        Yaml::Hash(all) => {
            let name = |key| match to_json(key) {
                Value::String(text) => text,
                other => other.to_string(),
            };
            all.into_iter().map(|(key, value)| (name(key), to_json(value))).collect()
        }
        Yaml::Alias(_) | Yaml::Null | Yaml::BadValue => Value::Null,
    }
}
