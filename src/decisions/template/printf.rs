//! The subset of Go's `printf` that templates need: `%s %v %d %q %t %%`, with an optional width.

use super::{error::TemplateErrorKind, value::TemplateValue};

pub(super) fn format_like_go_printf(
    format: &str,
    arguments: &[TemplateValue],
) -> Result<String, TemplateErrorKind> {
    let mut text = String::new();
    let mut arguments = arguments.iter();
    let mut letters = format.chars().peekable();
    while let Some(letter) = letters.next() {
        if letter != '%' {
            text.push(letter);
            continue;
        }
        let left = letters.next_if_eq(&'-').is_some();
        let zeros = letters.next_if_eq(&'0').is_some();
        let mut width = 0;
        while let Some(digit) = letters.peek().and_then(|letter| letter.to_digit(10)) {
            width = (width * 10 + digit as usize).min(1000);
            letters.next();
        }
        let verb = letters.next().unwrap_or(' ');
        if verb == '%' {
            text.push('%');
            continue;
        }
        let value = arguments.next().ok_or(TemplateErrorKind::VerbWithoutArgument(verb))?;
        let formatted = match (verb, value) {
            ('v', value) => value.to_string(),
            ('s', TemplateValue::Text(text)) => text.clone(),
            ('q', TemplateValue::Text(text)) => format!("{text:?}"),
            ('d', TemplateValue::Int(number)) => number.to_string(),
            ('t', TemplateValue::Bool(value)) => value.to_string(),
            ('s' | 'q' | 'd' | 't', other) => {
                return Err(TemplateErrorKind::VerbMismatch {
                    verb,
                    kind: other.type_description(),
                });
            }
            _ => return Err(TemplateErrorKind::UnknownVerb(verb)),
        };
        let gap = width.saturating_sub(formatted.chars().count());
        match (left, zeros) {
            (true, _) => text.extend([formatted, " ".repeat(gap)]),
            (false, true) if verb == 'd' => match formatted.strip_prefix('-') {
                Some(digits) => text.extend(["-".to_owned(), "0".repeat(gap), digits.to_owned()]),
                None => text.extend(["0".repeat(gap), formatted]),
            },
            (false, _) => text.extend([" ".repeat(gap), formatted]),
        }
    }
    if arguments.next().is_some() {
        return Err(TemplateErrorKind::ExtraArguments);
    }
    Ok(text)
}
