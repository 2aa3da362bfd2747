//! Parses the text of one configuration file into a [`Fragment`], collecting all errors.

use std::{path::Path, sync::Arc};

use toml::de::{DeTable, DeValue};

use super::{
    entries,
    error::ConfigError,
    keys::{Fragment, known_keys},
    probes,
    reader::{ConfigFileReader, parse_and_walk_toml},
    suggest,
    zones::TimeZoneResolver,
};

/// Parses `text`, the content of `file`. If there are errors, the returned fragment contains only
/// the valid values.
pub(super) fn parse_config_fragment(
    file: &Arc<Path>,
    text: &str,
    zones: &TimeZoneResolver,
) -> (Fragment, Vec<ConfigError>) {
    let mut fragment = Fragment::default();
    let errors = parse_and_walk_toml(file, text, zones, |reader, table| {
        read_table_into_fragment(reader, &mut fragment, table, "");
    });
    (fragment, errors)
}

fn read_table_into_fragment(
    reader: &mut ConfigFileReader<'_>,
    fragment: &mut Fragment,
    table: &DeTable<'_>,
    prefix: &str,
) {
    for (name, node) in table {
        let path = if prefix.is_empty() {
            name.get_ref().to_string()
        } else {
            format!("{prefix}.{}", name.get_ref())
        };
        if path == "window" {
            fragment.windows = reader.read_table_list(&path, node, entries::read_window_entry);
        } else if path == "freeze" {
            fragment.freezes = reader.read_table_list(&path, node, entries::read_freeze_entry);
        } else if path == "probe" {
            fragment.probes = reader.read_table_list(&path, node, probes::read_probe_entry);
        } else if fragment.try_read_key(reader, &path, node) {
        } else if !is_config_section(&path) {
            reader.report_unknown_key(name, &path, suggest::unknown_key_hint(&path, known_keys()));
        } else if let DeValue::Table(table) = node.get_ref() {
            read_table_into_fragment(reader, fragment, table, &path);
        } else {
            let help = format!("write [{path}] on a line of its own, and its keys below");
            reader.report_wrong_type(&path, node, "a section", Some(help));
        }
    }
}

fn is_config_section(path: &str) -> bool {
    known_keys().any(|known| known.strip_prefix(path).is_some_and(|rest| rest.starts_with('.')))
}
