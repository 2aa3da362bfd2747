//! Calls of a program in the examples, as a shell would take them apart.

/// One call.
pub struct Call {
    pub arguments: Vec<String>,
    /// There is more that the text does not say (`…`).
    pub is_cut: bool,
}

/// What stands in examples for a value that has a form.
const VALUES: [(&str, &str); 2] = [("RFC3339", "2026-12-24T02:30:00Z"), ("N", "2")];

/// The calls of `program` in this code.
pub fn calls(code: &str, program: &str) -> Vec<Call> {
    let whole = code.replace("\\\n", " ");
    whole.lines().filter_map(|line| after(line, program)).map(call).collect()
}

/// What follows the program's name, where it stands as a command.
fn after<'a>(line: &'a str, program: &str) -> Option<&'a str> {
    let words = line.trim_start().trim_start_matches("$ ").trim_start_matches("sudo ");
    let words = words.strip_prefix("ExecStart=/usr/bin/").unwrap_or(words);
    let rest = words.strip_prefix(program)?;
    (rest.is_empty() || rest.starts_with(' ')).then_some(rest)
}

/// Arguments up to a comment, another command, or a column of words for people. What may be left out
/// (`[--json]`) is there.
fn call(text: &str) -> Call {
    let (mut words, mut word, mut quoted, mut blanks) = (Vec::new(), String::new(), false, 0);
    for letter in text.chars() {
        match letter {
            '"' => quoted = !quoted,
            // `--reason "…"`: a value that anybody fills in.
            '…' if quoted => word.push('.'),
            _ if quoted => word.push(letter),
            ' ' => {
                blanks += 1;
                if !word.is_empty() {
                    words.push(std::mem::take(&mut word));
                }
                if blanks > 2 {
                    break;
                }
                continue;
            }
            '#' | '|' | '>' | ';' | '&' if word.is_empty() => break,
            '[' | ']' => {}
            _ => word.push(letter),
        }
        blanks = 0;
    }
    if !word.is_empty() {
        words.push(word);
    }
    let value = |word: String| {
        let value = VALUES.iter().find(|(name, _)| *name == word);
        value.map_or(word, |(_, value)| (*value).to_owned())
    };
    let mut arguments: Vec<String> = words.into_iter().map(value).collect();
    // After an option it is that option's value.
    let is_option = |at: usize| at > 0 && arguments[at - 1].starts_with("--");
    let cut = (0..arguments.len()).find(|at| arguments[*at] == "…" && !is_option(*at));
    arguments.truncate(cut.unwrap_or(arguments.len()));
    Call { arguments, is_cut: cut.is_some() }
}
