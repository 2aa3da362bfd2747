//! A minimal Markdown parser for the project's documentation: code blocks, inline code, links and
//! headings.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use regex::Regex;

/// A code block, inline code span or link target, with its line number.
pub struct Snippet {
    pub text: String,
    /// The language tag of a fenced code block; empty for other snippets.
    pub language: String,
    pub line: usize,
}

/// A parsed Markdown file.
pub struct Page {
    pub path: PathBuf,
    /// The code blocks, either fenced or indented after an empty line.
    pub blocks: Vec<Snippet>,
    /// The inline code spans.
    pub spans: Vec<Snippet>,
    /// The targets of the page's links.
    pub links: Vec<Snippet>,
}

impl Page {
    pub fn read(path: PathBuf) -> Self {
        let text = fs::read_to_string(&path).unwrap();
        let (mut blocks, mut spans, mut links) = (Vec::<Snippet>::new(), Vec::new(), Vec::new());
        let (code, link) =
            (Regex::new("`([^`]+)`").unwrap(), Regex::new(r"\]\(([^)]+)\)").unwrap());
        let snippet = |text: &str, language: &str, line| {
            let (text, language) = (text.to_owned(), language.to_owned());
            Snippet { text, language, line }
        };
        // `open` is true inside an indented code block, and `fenced` inside a fenced one.
        let (mut open, mut fenced, mut after_empty) = (false, false, true);
        for (number, line) in text.lines().enumerate().map(|(index, line)| (index + 1, line)) {
            let is_indented = line.starts_with("    ") && (open || after_empty);
            after_empty = line.is_empty();
            if let Some(language) = line.strip_prefix("```") {
                if !fenced {
                    blocks.push(snippet("", language, number));
                }
                (open, fenced) = (false, !fenced);
            } else if fenced || is_indented || (open && line.is_empty()) {
                if !fenced && !open {
                    blocks.push(snippet("", "", number));
                }
                open = !fenced;
                let block = blocks.last_mut().unwrap();
                block.text += if fenced { line } else { line.get(4..).unwrap_or_default() };
                block.text.push('\n');
            } else {
                open = false;
                let unescaped = line.replace("\\|", "|");
                spans.extend(
                    code.captures_iter(&unescaped).map(|found| snippet(&found[1], "", number)),
                );
                links.extend(link.captures_iter(line).map(|found| snippet(&found[1], "", number)));
            }
        }
        assert!(!fenced, "{}: unterminated code block", path.display());
        Self { path, blocks, spans, links }
    }

    /// Returns the page's path relative to the repository, such as `docs/lock.md`.
    pub fn name(&self) -> String {
        let top = Path::new(env!("CARGO_MANIFEST_DIR"));
        self.path.strip_prefix(top).unwrap().display().to_string()
    }

    /// Returns all code blocks and inline code spans, with their line numbers.
    pub fn code_snippets(&self) -> impl Iterator<Item = (&str, usize)> {
        self.blocks.iter().chain(&self.spans).map(|snippet| (snippet.text.as_str(), snippet.line))
    }
}

/// Returns the link anchor (the part after `#`) of each heading in `text`.
pub fn heading_anchors(text: &str) -> BTreeSet<String> {
    let headings = text.lines().filter(|line| line.starts_with('#'));
    let to_anchor = |heading: &str| -> String {
        let title = heading.trim_start_matches('#').trim().to_lowercase();
        let kept = title.chars().filter(|c| c.is_alphanumeric() || [' ', '-', '_'].contains(c));
        kept.map(|c| if c == ' ' { '-' } else { c }).collect()
    };
    headings.map(to_anchor).collect()
}
