//! Reads a change as any version has stored or sent it. The id is never taken on trust.

use serde::{Deserialize, Deserializer};

use super::{Change, ChangeItem, ChangeKind};

#[derive(Deserialize)]
struct StoredChange {
    /// Earlier versions knew a snap only by its name.
    kind: Option<ChangeKind>,
    name: String,
    images: Vec<ChangeItem>,
    converts: Option<String>,
    #[serde(default, deserialize_with = "read_owner")]
    owner: StoredOwner,
}

#[derive(Default)]
enum StoredOwner {
    Field(Option<String>),
    /// Earlier versions had it only at the start of the name.
    #[default]
    InName,
}

fn read_owner<'de, D: Deserializer<'de>>(deserializer: D) -> Result<StoredOwner, D::Error> {
    Deserialize::deserialize(deserializer).map(StoredOwner::Field)
}

impl<'de> Deserialize<'de> for Change {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let StoredChange { kind, name, images, converts, owner } =
            StoredChange::deserialize(deserializer)?;
        let by_name =
            if name.starts_with("snap ") { ChangeKind::Snap } else { ChangeKind::ContainerImages };
        let owner = match owner {
            StoredOwner::Field(owner) => owner,
            StoredOwner::InName => name.split_once(": ").map(|(user, _)| user.to_owned()),
        };
        Ok(Self { owner, ..Self::new(kind.unwrap_or(by_name), name, images, converts) })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_name_tells_the_owner_only_in_a_change_of_an_earlier_version() {
        for (stored, owner) in [
            (json!({"name": "web: unit a.service", "images": []}), Some("web")),
            (json!({"name": "unit a.service", "images": []}), None),
            (json!({"name": "a: b", "images": [], "owner": null}), None),
            (json!({"name": "a: b", "images": [], "owner": "web"}), Some("web")),
        ] {
            let change: Change = serde_json::from_value(stored).unwrap();
            assert_eq!(change.owner.as_deref(), owner);
            assert_eq!(serde_json::from_value::<Change>(json!(change)).unwrap(), change);
        }
    }
}
