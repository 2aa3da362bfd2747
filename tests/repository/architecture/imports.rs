//! Builds the import graph of the source files and finds cycles in it. An import is an edge to the
//! file in its path, even if that file only re-exports the item. The exception is an item imported
//! from a parent module, which is an edge to the file that defines it.

use std::collections::{BTreeMap, BTreeSet};

use regex::Regex;

/// A Rust path that starts with the crate's directory: `core::time::Now` is `["core", "time",
/// "Now"]`.
pub type RustPath = Vec<String>;

/// Maps each source file to the files that it uses.
pub type ImportGraph = BTreeMap<RustPath, BTreeSet<RustPath>>;

/// Builds the import graph. `files` maps each module to its code, without comments and tests.
pub fn build_graph(files: &BTreeMap<RustPath, String>) -> ImportGraph {
    let import = Regex::new(r"(?m)^ *(?:pub(?:\([^)]*\))? )?use ([^;]+);|pub\(in [^)]*\)").unwrap();
    let path = Regex::new(r"(?-u)(\.\.|\.)?(\w+(?:::\w+)*)").unwrap();
    let mut imported = BTreeMap::new();
    for (file, code) in files {
        for tree in import.captures_iter(code).filter_map(|found| found.get(1)) {
            for (alias, target) in flatten_use_tree(tree.as_str()) {
                imported.insert((file.clone(), alias), target);
            }
        }
    }
    let tree = ModuleTree { files, imported };
    let used = |file: &RustPath, code: &str| -> BTreeSet<RustPath> {
        let body = import.replace_all(code, "");
        let paths = path.captures_iter(&body);
        paths
            .filter(|found| found.get(1).is_none_or(|dots| dots.as_str() == ".."))
            .filter_map(|found| tree.resolve(file, file, &split_path(&found[2])))
            .filter(|home| home != file)
            .collect()
    };
    files.iter().map(|(file, code)| (file.clone(), used(file, code))).collect()
}

/// Returns an import cycle, if there is one. Each file in it uses the next, and the first file is
/// repeated at the end.
pub fn find_cycle(mut graph: ImportGraph) -> Option<Vec<String>> {
    // Repeatedly remove files that use none of the remaining files: they cannot be in a cycle.
    loop {
        let remaining: BTreeSet<RustPath> = graph.keys().cloned().collect();
        graph.retain(|_, used| !used.is_disjoint(&remaining));
        if graph.len() == remaining.len() {
            break;
        }
    }
    let mut walk = vec![graph.keys().next()?];
    loop {
        let next = graph[*walk.last()?].iter().find(|file| graph.contains_key(*file))?;
        let seen = walk.iter().position(|file| *file == next);
        walk.push(next);
        if let Some(start) = seen {
            return Some(walk[start..].iter().map(|file| file.join("::")).collect());
        }
    }
}

struct ModuleTree<'a> {
    files: &'a BTreeMap<RustPath, String>,
    /// Maps a file and a name that it imports to the path in the `use` statement.
    imported: BTreeMap<(RustPath, String), RustPath>,
}

impl ModuleTree<'_> {
    /// Resolves `path`, as written in `file`, to the file from which `user` gets the item. Returns
    /// `None` if the path names a module.
    fn resolve(&self, user: &[String], file: &[String], path: &[String]) -> Option<RustPath> {
        let (first, rest) = path.split_first()?;
        let child = [file, &path[..1]].concat();
        let import = self.imported.get(&(file.to_vec(), first.clone()));
        match first.as_str() {
            "crate" => self.resolve(user, &file[..1], rest),
            "super" => self.resolve(user, file.split_last()?.1, rest),
            "self" => self.resolve(user, file, rest),
            _ if self.files.contains_key(&child) => self.resolve(user, &child, rest),
            _ => match import.filter(|target| target[0] != *first && user.starts_with(file)) {
                Some(target) => self.resolve(user, file, &[target, rest].concat()),
                None => Some(file.to_vec()),
            },
        }
    }
}

fn split_path(path: &str) -> RustPath {
    path.split("::").map(str::trim).filter(|word| !word.is_empty()).map(str::to_owned).collect()
}

/// Flattens a `use` tree into the names that it imports, each with its full path.
fn flatten_use_tree(tree: &str) -> Vec<(String, RustPath)> {
    let (mut open, mut found) = (Vec::new(), Vec::new());
    for segment in tree.split_inclusive(['{', '}', ',']) {
        let text = segment.trim_end_matches(['{', '}', ',']).trim();
        if segment.ends_with('{') {
            open.push(split_path(text));
        } else if !text.is_empty() {
            let (path, alias) = text.split_once(" as ").map_or((text, None), |(p, a)| (p, Some(a)));
            let mut full_path = [open.concat(), split_path(path)].concat();
            full_path.retain(|word| word != "self");
            found.push((alias.unwrap_or(full_path.last().unwrap()).to_owned(), full_path));
        }
        if segment.ends_with('}') {
            open.pop();
        }
    }
    found
}

#[test]
fn cycle_is_found_with_any_import_syntax() {
    let cycle_with = |second_file: &str| {
        let files = [
            ("a", "pub use one::One;\npub use two::Two;"),
            ("a::one", "use super::Two;\npub struct One(Two);"),
            ("a::two", second_file),
        ];
        find_cycle(build_graph(
            &files.map(|(name, code)| (split_path(name), code.to_owned())).into(),
        ))
    };
    assert_eq!(cycle_with("pub struct Two { one: u8 }"), None);
    for second_file in [
        "fn f(_: crate::one::One) {}",
        "use super::One;\nfn f(_: One) {}",
        "use crate::{one::{self}};\nfn f(_: one::One) {}",
        "use super::one::One as First;\nfn f(_: First) {}",
    ] {
        assert_eq!(
            cycle_with(second_file).unwrap(),
            ["a::one", "a::two", "a::one"],
            "{second_file}"
        );
    }
}

#[test]
fn cycle_through_a_re_export_is_found() {
    let files = [
        ("a", ""),
        ("a::one", "pub use super::three::Three;\nfn f(_: super::two::Two) {}"),
        ("a::two", "pub struct Two(super::one::Three);"),
        ("a::three", "pub struct Three;"),
    ];
    let graph = build_graph(&files.map(|(name, code)| (split_path(name), code.to_owned())).into());
    assert_eq!(find_cycle(graph).unwrap(), ["a::one", "a::two", "a::one"]);
}
