//! Generates the shipped configuration files and the tables of keys from the keys' declarations.

use std::{fmt::Write as _, fs};

use lockkeeper_config::{KeyReference, describe_keys, hub::HubSettings, settings::Settings};
use regex::{Captures, Regex};
use serde_json::Value;

use super::{assert_generated, assert_up_to_date, repo_root};

/// The width of comments in the shipped files.
const WIDTH: usize = 100;

/// The keys of one `[section]`, or of one entry of a `[[list]]`.
struct Section {
    /// Empty for the keys at the top of the file.
    heading: String,
    description: &'static str,
    keys: Vec<KeyReference>,
}

/// Groups `keys` by section. Those without one come first, as TOML requires.
fn group_by_section(keys: Vec<KeyReference>) -> Vec<Section> {
    let top = keys[0].section_description;
    let mut sections = vec![Section { heading: String::new(), description: "", keys: Vec::new() }];
    for mut key in keys {
        if !key.entry_keys.is_empty() {
            for inner in &mut key.entry_keys {
                inner.name = format!("{}.{}", key.name, inner.name);
            }
            let heading = format!("[[{}]]", key.name);
            sections.push(Section { heading, description: key.description, keys: key.entry_keys });
            continue;
        }
        let heading = key.name.split_once('.').map(|(name, _)| format!("[{name}]"));
        let heading = heading.unwrap_or_default();
        let known = sections.iter().position(|section| section.heading == heading);
        let index = known.unwrap_or_else(|| {
            sections.push(Section { heading, description: "", keys: Vec::new() });
            sections.len() - 1
        });
        // A section's first keys may come from a nested struct, which needs no description.
        if sections[index].description.is_empty() && key.section_description != top {
            sections[index].description = key.section_description;
        }
        sections[index].keys.push(key);
    }
    sections
}

/// Returns a value as it is written in TOML.
fn toml_value(value: &Value) -> String {
    match value.as_array() {
        Some(list) => format!("[{}]", list.iter().map(toml_value).collect::<Vec<_>>().join(", ")),
        None => value.to_string(),
    }
}

fn render_table(sections: &[Section]) -> String {
    let mut table = "| key | type | built in | meaning |\n|---|---|---|---|\n".to_owned();
    let keyword = Regex::new(r#"(^| )("[a-z-]+")"#).unwrap();
    for Section { heading, description, keys } in sections {
        if !description.is_empty() {
            writeln!(table, "| **`{heading}`** | | |{description} |").unwrap();
        }
        for KeyReference { name, accepts, default, example, description, .. } in keys {
            let accepts = keyword.replace_all(accepts, "$1`$2`");
            let default = example.map_or(format!("`{}` ", toml_value(default)), |_| String::new());
            writeln!(table, "| `{name}` | {accepts} | {default}|{description} |").unwrap();
        }
    }
    table
}

/// Converts Markdown to a TOML comment, which ends with the pages that it links to.
fn render_comment(markdown: &str) -> String {
    let mut pages = Vec::new();
    let any_link = Regex::new(r"\[([^\]]+)\]\(([^)#]+)[^)]*\)").unwrap();
    let text = any_link.replace_all(markdown, |link: &Captures<'_>| {
        pages.push(format!("{}{}", if link[2].contains("://") { "" } else { "docs/" }, &link[2]));
        link[1].to_owned()
    });
    let mut text =
        Regex::new(r#"`(["\[][^`]*)`|\*\*"#).unwrap().replace_all(&text, "$1").into_owned();
    if !pages.is_empty() {
        write!(text, " See {}.", pages.join(" and ")).unwrap();
    }
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.len() + word.len() < WIDTH => write!(line, " {word}").unwrap(),
            _ => lines.push(format!("# {word}")),
        }
    }
    lines.into_iter().map(|line| line + "\n").collect()
}

/// Every setting is commented out: during an upgrade the previous executor reads the new file, and
/// it refuses keys that it does not know.
fn render_example(sections: &[Section]) -> String {
    let mut text = String::new();
    for Section { heading, description, keys } in sections {
        if !heading.is_empty() {
            write!(text, "\n\n{}#{heading}\n", render_comment(description)).unwrap();
        }
        for KeyReference { name, accepts, default, example, description, .. } in keys {
            let mut value = example.map_or_else(|| toml_value(default), str::to_owned);
            if let Some(list) = default.as_array().filter(|_| value.len() > WIDTH) {
                let lines: Vec<_> = list.iter().map(|item| format!("#    {item},\n")).collect();
                value = format!("[\n{}#]", lines.concat());
            }
            let unset = if example.is_some() { " No built-in value; an example:" } else { "" };
            let accepts = render_comment(&format!("Type: {accepts}.{unset}"));
            let name = name.rsplit('.').next().unwrap();
            write!(text, "\n{}{accepts}#{name} = {value}\n", render_comment(description)).unwrap();
        }
    }
    text
}

/// Checks the example after its introduction, and the marked table in the page.
fn assert_documented(keys: Vec<KeyReference>, example: &str, page: &str) {
    let sections = group_by_section(keys);
    for key in sections.iter().flat_map(|section| &section.keys) {
        assert!(key.description.ends_with('.'), "{} needs a description", key.name);
    }
    let example = repo_root().join(example);
    let text = fs::read_to_string(&example).unwrap();
    let (introduction, _) = text.split_once("\n\n").unwrap();
    assert_up_to_date(
        &example,
        format!("{introduction}\n{}", render_example(&sections)).as_bytes(),
    );
    assert_generated(page, &[render_table(&sections)]);
}

#[test]
fn the_keys_of_a_machine_are_documented() {
    assert_documented(
        describe_keys::<Settings>(),
        "units/lockkeeper.toml",
        "docs/configuration.md",
    );
}

/// The sections that the hub shares with the agent are documented there.
#[test]
fn the_keys_of_the_hub_are_documented() {
    let (mut keys, shared) = (describe_keys::<HubSettings>(), describe_keys::<Settings>());
    keys.retain(|key| shared.iter().all(|other| other.name != key.name));
    assert_documented(
        keys,
        "units/hub/usr/share/lockkeeper-hub/hub.toml",
        "docs/hub-configuration.md",
    );
}
