//! Checks the tests that docs/promises.md cites.

use std::{fs, path::Path};

use regex::Regex;

use super::{assert_no_problems, repo_root};

/// Returns whether a Rust file below `dir` has the function `name`.
fn has_function(dir: &Path, name: &str) -> bool {
    fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).any(|path| {
        if path.is_dir() {
            return has_function(&path, name);
        }
        path.extension().is_some_and(|extension| extension == "rs")
            && fs::read_to_string(path).unwrap().contains(&format!("fn {name}("))
    })
}

/// Returns where the test `name` runs, or `None` if there is no such test. `cell` cites it.
fn where_it_runs(cell: &str, name: &str) -> Option<&'static str> {
    let root = repo_root();
    if cell.starts_with("scenario") {
        let long = fs::read_to_string(root.join("tests/cluster/long.txt")).unwrap();
        let exists = root.join(format!("tests/cluster/scenarios/{name}.py")).exists();
        exists.then(|| if long.lines().any(|line| line == name) { "long" } else { "CI" })
    } else if name.starts_with("tests/boot/") {
        root.join(name).exists().then_some("long")
    } else {
        let dir = cell.split_once(" in ").map_or("tests/models", |(_, dir)| dir.trim_matches('`'));
        has_function(&root.join(dir), name).then_some("CI")
    }
}

#[test]
fn the_tests_of_the_promises_exist_and_run_where_the_page_says() {
    let page = fs::read_to_string(repo_root().join("docs/promises.md")).unwrap();
    let row = Regex::new(r"(?m)^\| ([^|]+) \| [^|]+ \| (CI|long) \|$").unwrap();
    let (mut seen, mut problems) = (0, Vec::new());
    for (_, [cell, claimed]) in row.captures_iter(&page).map(|found| found.extract()) {
        let names = cell.split(" in ").next().unwrap().split('`').skip(1).step_by(2);
        for name in names {
            seen += 1;
            let runs = where_it_runs(cell, name);
            if runs != Some(claimed) {
                problems.push(format!("{name}: the page says {claimed}, but it runs in {runs:?}"));
            }
        }
    }
    assert_no_problems(&problems);
    assert!(seen > 25, "only {seen} were found");
}
