//! Writes a table as CSV or as a printable web page. The cells may hold text from any machine.

use std::fmt::Write as _;

use quick_xml::escape::escape;

const PAGE_STYLE: &str = "@page { size: landscape; margin: 1cm } \
    body { font: 10pt/1.35 system-ui, sans-serif } table { border-collapse: collapse; width: 100% } \
    th, td { border-bottom: 1px solid #999; padding: .25em .6em .25em 0; text-align: left; vertical-align: top } \
    tr { break-inside: avoid }";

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
        let title = escape(title);
        let mut page = format!(
            "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n<title>{title}</title>\n\
             <style>{PAGE_STYLE}</style>\n<h1>{title}</h1>\n"
        );
        for paragraph in paragraphs {
            let _ = writeln!(page, "<p>{}</p>", escape(paragraph));
        }
        page.push_str("<table>\n<thead><tr>");
        for column in &self.columns {
            let _ = write!(page, "<th scope=\"col\">{}</th>", escape(*column));
        }
        page.push_str("</tr></thead>\n");
        for row in &self.rows {
            page.push_str("<tr>");
            for cell in row {
                let _ = write!(
                    page,
                    "<td>{}</td>",
                    escape(lockkeeper_core::text::sanitize_to_one_line(cell))
                );
            }
            page.push_str("</tr>\n");
        }
        page + "</table>\n</html>\n"
    }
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
