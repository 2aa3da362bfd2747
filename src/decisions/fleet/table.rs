//! Writes a table as CSV or as a printable web page. The cells may hold text from any machine.

use std::fmt::Write as _;

use askama::Template;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Table {
    pub columns: Vec<&'static str>,
    pub rows: Vec<Vec<String>>,
}

impl Table {
    /// Returns the table in the format of RFC 4180.
    #[must_use]
    pub fn to_csv(&self) -> String {
        let mut csv = self.columns.join(",") + "\r\n";
        for row in &self.rows {
            let cells: Vec<String> = row.iter().map(|cell| csv_cell(cell)).collect();
            let _ = write!(csv, "{}\r\n", cells.join(","));
        }
        csv
    }

    /// Returns a self-contained web page with `title`, the `paragraphs` and the table.
    #[must_use]
    pub fn to_html(&self, title: &str, paragraphs: &[String]) -> String {
        TablePage { table: self, title, paragraphs }.to_string()
    }
}

/// Returns the cell for a value that may be unknown.
pub(super) fn cell(value: Option<impl ToString>) -> String {
    value.map_or_default(|value| value.to_string())
}

#[derive(Template)]
#[template(path = "table.html")]
struct TablePage<'a> {
    table: &'a Table,
    title: &'a str,
    paragraphs: &'a [String],
}

/// Quotes a cell. An apostrophe keeps a spreadsheet from taking the text for a formula, also after
/// a semicolon, at which spreadsheets split the line in many locales.
fn csv_cell(text: &str) -> String {
    let defuse = |part: &str| {
        let is_formula = part.trim_start_matches([' ', '"']).starts_with(['=', '+', '-', '@']);
        if is_formula { format!("'{part}") } else { part.to_owned() }
    };
    let text = lockkeeper_core::text::sanitize_to_one_line(text);
    let text = text.split(';').map(defuse).collect::<Vec<_>>().join(";");
    if text.contains([',', ';', '"']) { format!("\"{}\"", text.replace('"', "\"\"")) } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_cell_becomes_a_formula_or_markup() {
        let cells = ["=1+1", " @SUM(A1)", "a;-1", "a,\"b\"", "x\n=1", "<b>", "1:2.0-1+deb12u1"];
        let table = Table { columns: vec!["a"], rows: vec![cells.map(str::to_owned).into()] };
        let csv = table.to_csv();
        assert!(csv.starts_with("a\r\n'=1+1,'"), "{csv}");
        assert!(
            csv.ends_with("@SUM(A1),\"a;'-1\",\"a,\"\"b\"\"\",x =1,<b>,1:2.0-1+deb12u1\r\n"),
            "{csv}"
        );
        let page = table.to_html("<i>", &["<u>".to_owned()]);
        assert!(["<b>", "<i>", "<u>"].iter().all(|tag| !page.contains(tag)), "{page}");
    }
}
