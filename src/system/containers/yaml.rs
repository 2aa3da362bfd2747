//! Converts YAML to JSON's values, for the programs that have no JSON.

use serde_json::{Map, Value};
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
            let mut own: Map<_, _> =
                all.into_iter().map(|(key, value)| (name(key), to_json(value))).collect();
            // The library does not resolve merge keys. The first value of a key wins.
            let merged = match own.remove("<<") {
                Some(Value::Array(all)) => all,
                single => single.into_iter().collect(),
            };
            for (key, value) in merged.iter().filter_map(Value::as_object).flatten() {
                own.entry(key).or_insert_with(|| value.clone());
            }
            own.into()
        }
        Yaml::Alias(_) | Yaml::Null | Yaml::BadValue => Value::Null,
    }
}
