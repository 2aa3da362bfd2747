//! The result: lockkeeper's settings, and what was left out.

use std::fmt::Write as _;

use serde::Serialize;

/// A key of lockkeeper's configuration and its value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Setting {
    /// `packages.origins`; `window` for a whole table.
    pub key: String,
    /// The value as TOML; of a table its lines.
    pub value: String,
    /// The option it was.
    pub from: String,
}

/// An option that is not carried over.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Left {
    /// The option, with its value.
    pub option: String,
    /// Why, and what there is instead.
    pub why: String,
    /// Nothing is written before the administrator has set `key`.
    pub blocks: bool,
    /// The key that says the same.
    #[serde(skip)]
    pub key: Option<String>,
}

/// What becomes of a configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Translation {
    /// What has an equivalent.
    pub settings: Vec<Setting>,
    /// What has none, or needs none.
    pub left: Vec<Left>,
}

impl Left {
    pub(super) fn new(option: String, why: impl Into<String>) -> Self {
        Self { option, why: why.into(), blocks: false, key: None }
    }

    pub(super) fn blocks(option: String, why: &str, key: &str) -> Self {
        Self { blocks: true, key: Some(key.to_owned()), ..Self::new(option, why) }
    }
}

impl Translation {
    pub(super) fn set(&mut self, key: &str, value: String, from: &str) {
        self.settings.push(Setting { key: key.to_owned(), value, from: from.to_owned() });
    }

    /// Does not overrule the administrator. `place`: where a key is set by them, if it is.
    pub fn spare(&mut self, place: impl Fn(&str) -> Option<String>) {
        let why = |key: &str| Some(format!("{key} is set already, in {}", place(key)?));
        for left in &mut self.left {
            if let Some(why) = left.key.as_deref().and_then(&why) {
                *left = Left { why, blocks: false, ..left.clone() };
            }
        }
        self.settings.retain(|setting| {
            let why = why(&setting.key);
            let left = why.map(|why| Left::new(setting.from.clone(), why));
            let free = left.is_none();
            self.left.extend(left);
            free
        });
    }

    /// What keeps it from being written.
    pub fn blockers(&self) -> impl Iterator<Item = &Left> {
        self.left.iter().filter(|left| left.blocks)
    }

    /// The drop-in that says all this.
    #[must_use]
    pub fn toml(&self) -> String {
        let mut text = "# Written by `rebootctl migrate unattended-upgrades`. What is here counts \
                        before lockkeeper.toml.\n"
            .to_owned();
        let (tables, keys): (Vec<_>, Vec<_>) =
            self.settings.iter().partition(|setting| setting.key == "window");
        for Setting { key, value, from } in keys {
            let _ = write!(text, "\n# {from}\n{key} = {value}\n");
        }
        for Setting { value, from, .. } in tables {
            let _ = write!(text, "\n# {from}\n[[window]]\n{value}");
        }
        text
    }
}

/// A string of TOML.
pub(super) fn quoted(text: &str) -> String {
    toml::Value::from(text).to_string()
}

pub(super) fn list(items: &[impl AsRef<str>]) -> String {
    let items: Vec<String> = items.iter().map(|item| quoted(item.as_ref())).collect();
    format!("[{}]", items.join(", "))
}
