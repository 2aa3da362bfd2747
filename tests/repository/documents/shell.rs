//! Finds invocations of a program in documentation examples, and splits them into arguments roughly
//! as a shell would.

/// One invocation of a program in an example.
pub struct Invocation {
    pub arguments: Vec<String>,
    /// Whether the example omits further arguments with `…`.
    pub is_truncated: bool,
}

/// Placeholders that the examples use for typed values, each with a valid substitute.
const PLACEHOLDER_VALUES: [(&str, &str); 2] = [("RFC3339", "2026-12-24T02:30:00Z"), ("N", "2")];

/// Returns all invocations of `program` in `code`.
pub fn find_invocations(code: &str, program: &str) -> Vec<Invocation> {
    let joined = code.replace("\\\n", " ");
    joined.lines().filter_map(|line| strip_program(line, program)).map(parse_invocation).collect()
}

/// Returns the rest of the line if `line` invokes `program`.
fn strip_program<'a>(line: &'a str, program: &str) -> Option<&'a str> {
    let words = line.trim_start().trim_start_matches("$ ").trim_start_matches("sudo ");
    let words = words.strip_prefix("ExecStart=/usr/bin/").unwrap_or(words);
    let rest = words.strip_prefix(program)?;
    (rest.is_empty() || rest.starts_with(' ')).then_some(rest)
}

/// Splits `text` into arguments. Stops at a comment, a shell operator, or three spaces (which start
/// a column of explanations). Optional arguments such as `[--json]` are included.
fn parse_invocation(text: &str) -> Invocation {
    let (mut words, mut word, mut quoted, mut blanks) = (Vec::new(), String::new(), false, 0);
    for letter in text.chars() {
        match letter {
            '"' => quoted = !quoted,
            // A quoted ellipsis, as in `--reason "…"`, is a placeholder for a value.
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
        let value = PLACEHOLDER_VALUES.iter().find(|(name, _)| *name == word);
        value.map_or(word, |(_, value)| (*value).to_owned())
    };
    let mut arguments: Vec<String> = words.into_iter().map(value).collect();
    // An ellipsis after an option is that option's value; elsewhere it marks omitted arguments.
    let is_option = |at: usize| at > 0 && arguments[at - 1].starts_with("--");
    let cut = (0..arguments.len()).find(|at| arguments[*at] == "…" && !is_option(*at));
    arguments.truncate(cut.unwrap_or(arguments.len()));
    Invocation { arguments, is_truncated: cut.is_some() }
}
