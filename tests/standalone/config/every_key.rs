//! Tests that hold for every declared key of a machine and of the hub, so that a new key needs none
//! of its own.

use std::path::Path;

use lockkeeper_config::{
    ConfigError, ConfigErrorKind, KeyReference, describe_keys,
    hub::{HubSettings, parse_hub_settings},
    settings::Settings,
};

use super::{load_errors, load_text};

const HUB_FILE: &str = "/hub.toml";

/// Asserts that `errors` has a type error for `key`, which points at `line` and says what is needed.
fn assert_wrong_type(errors: &[ConfigError], key: &str, line: usize) {
    let found: Vec<_> = errors.iter().filter(|error| error.key == key).collect();
    let [error] = found[..] else { panic!("{key}: {errors:?}") };
    assert_eq!(error.kind, ConfigErrorKind::WrongType, "{error}");
    assert_eq!(error.location.as_ref().unwrap().line, line, "{error}");
    assert!(
        error.problem.starts_with("needs ") && error.problem.ends_with(", found a float"),
        "{error}"
    );
}

#[test]
fn each_default_can_be_written_and_changes_nothing() {
    let built_in = load_text("").unwrap();
    assert_eq!(built_in.settings, Settings::default());
    let keys = describe_keys::<Settings>();
    assert!(keys.len() > 100 && keys.len() == built_in.keys.len());
    for KeyReference { name, default, .. } in keys {
        let loaded = load_text(&format!("{name} = {default}")).unwrap();
        assert_eq!(loaded.settings, Settings::default(), "{name}");
        let from_file = loaded.keys.iter().filter(|key| key.origin.location().is_some());
        let from_file: Vec<_> = from_file.map(|key| (&key.key, &key.value)).collect();
        assert_eq!(from_file, [(&name, &default)]);
    }
}

#[test]
fn each_default_of_the_hub_can_be_written_and_changes_nothing() {
    for KeyReference { name, default, example, .. } in describe_keys::<HubSettings>() {
        if example.is_none() {
            let loaded = parse_hub_settings(Path::new(HUB_FILE), &format!("{name} = {default}"));
            assert_eq!(loaded, Ok(HubSettings::default()), "{name}");
        }
    }
}

#[test]
fn each_key_refuses_a_wrong_type() {
    for KeyReference { name, entry_keys, .. } in describe_keys::<Settings>() {
        assert_wrong_type(&load_errors(&format!("{name} = 1.5")), &name, 1);
        for inner in entry_keys {
            let errors = load_errors(&format!("[[{name}]]\n{} = 1.5", inner.name));
            assert_wrong_type(&errors, &format!("{name}[0].{}", inner.name), 2);
        }
    }
    for KeyReference { name, .. } in describe_keys::<HubSettings>() {
        let errors = parse_hub_settings(Path::new(HUB_FILE), &format!("{name} = 1.5")).unwrap_err();
        assert_wrong_type(&errors.0, &name, 1);
    }
}

#[test]
fn each_key_is_suggested_for_a_typo() {
    for key in describe_keys::<Settings>() {
        let errors = load_errors(&format!("{}x = 1", key.name));
        assert_eq!(errors[0].help, Some(format!("did you mean \"{}\"?", key.name)));
    }
}
