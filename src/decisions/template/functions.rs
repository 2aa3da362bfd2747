//! The functions that a template may call: confd's key and string functions, and Go's built-in
//! ones.

use super::{
    TemplateEtcdKeys, error::TemplateErrorKind, keys::ChildKeyFilter,
    printf::format_like_go_printf, value::TemplateValue,
};

/// The name of each template function, with its minimum and maximum number of arguments.
const TEMPLATE_FUNCTION_ARITIES: &[(&str, usize, usize)] = &[
    // confd's key functions
    ("exists", 1, 1),
    ("get", 1, 1),
    ("getv", 1, 2),
    ("gets", 1, 1),
    ("getvs", 1, 1),
    ("ls", 1, 1),
    ("lsdir", 1, 1),
    // confd's string functions
    ("base", 1, 1),
    ("dir", 1, 1),
    ("split", 2, 2),
    ("join", 2, 2),
    ("toUpper", 1, 1),
    ("toLower", 1, 1),
    ("contains", 2, 2),
    ("replace", 4, 4),
    ("trimSuffix", 2, 2),
    // Go's built-in functions
    ("eq", 2, usize::MAX),
    ("ne", 2, 2),
    ("lt", 2, 2),
    ("le", 2, 2),
    ("gt", 2, 2),
    ("ge", 2, 2),
    ("and", 1, usize::MAX),
    ("or", 1, usize::MAX),
    ("not", 1, 1),
    ("len", 1, 1),
    ("index", 2, 2),
    ("print", 0, usize::MAX),
    ("printf", 1, usize::MAX),
];

pub(super) fn is_template_function(name: &str) -> bool {
    TEMPLATE_FUNCTION_ARITIES.iter().any(|(known, ..)| *known == name)
}

/// Calls the template function `name`. Errors include the function's name.
pub(super) fn call_template_function(
    name: &str,
    arguments: &[TemplateValue],
    keys: &TemplateEtcdKeys,
) -> Result<TemplateValue, TemplateErrorKind> {
    let Some(&(function, min_args, max_args)) =
        TEMPLATE_FUNCTION_ARITIES.iter().find(|(known, ..)| *known == name)
    else {
        return Err(TemplateErrorKind::UnknownFunction(name.to_owned()));
    };
    if !(min_args..=max_args).contains(&arguments.len()) {
        return Err(TemplateErrorKind::ArgumentCount { function, given: arguments.len() });
    }
    call_confd_key_function(name, arguments, keys)
        .or_else(|| call_template_string_function(name, arguments))
        .unwrap_or_else(|| call_go_template_builtin(name, arguments))
        .map_err(|mistake| TemplateErrorKind::InFunction { function, mistake: Box::new(mistake) })
}

type FunctionResult = Result<TemplateValue, TemplateErrorKind>;

/// Calls one of confd's key functions. Returns `None` if `name` is not one of them.
fn call_confd_key_function(
    name: &str,
    arguments: &[TemplateValue],
    keys: &TemplateEtcdKeys,
) -> Option<FunctionResult> {
    let known = ["exists", "get", "getv", "gets", "getvs", "ls", "lsdir"];
    known.contains(&name).then(|| {
        let key = expect_string(&arguments[0])?;
        let missing = || TemplateErrorKind::MissingKey(key.to_owned());
        match (name, arguments) {
            ("exists", _) => Ok(TemplateValue::Bool(keys.get(key).is_some())),
            ("get", _) => {
                let value = keys.get(key).ok_or_else(missing)?;
                Ok(TemplateValue::KeyValue(key.to_owned(), value.to_owned()))
            }
            ("getv", [_, default]) => {
                let value = keys.get(key).map(|value| TemplateValue::Text(value.to_owned()));
                Ok(value.unwrap_or_else(|| default.clone()))
            }
            ("getv", _) => {
                keys.get(key).map(|v| TemplateValue::Text(v.to_owned())).ok_or_else(missing)
            }
            ("gets", _) => {
                let all = keys.entries_matching_glob(key)?.into_iter();
                Ok(TemplateValue::List(
                    all.map(|(key, value)| TemplateValue::KeyValue(key, value)).collect(),
                ))
            }
            ("getvs", _) => {
                let mut values: Vec<_> =
                    keys.entries_matching_glob(key)?.into_iter().map(|(_, value)| value).collect();
                values.sort();
                Ok(TemplateValue::from_strings(values))
            }
            ("lsdir", _) => Ok(TemplateValue::from_strings(
                keys.list_children(key, ChildKeyFilter::Directories),
            )),
            _ => Ok(TemplateValue::from_strings(keys.list_children(key, ChildKeyFilter::All))),
        }
    })
}

fn call_template_string_function(
    name: &str,
    arguments: &[TemplateValue],
) -> Option<FunctionResult> {
    let outcome = |found: Result<String, TemplateErrorKind>| found.map(TemplateValue::Text);
    Some(match (name, arguments) {
        ("base", [path]) => outcome(expect_string(path).map(path_base)),
        ("dir", [path]) => outcome(expect_string(path).map(path_dir)),
        ("toUpper", [value]) => outcome(expect_string(value).map(str::to_uppercase)),
        ("toLower", [value]) => outcome(expect_string(value).map(str::to_lowercase)),
        ("split", [value, by]) => {
            expect_two_strings(value, by).map(|(value, by)| split_into_template_list(value, by))
        }
        ("contains", [value, part]) => expect_two_strings(value, part)
            .map(|(value, part)| TemplateValue::Bool(value.contains(part))),
        ("trimSuffix", [value, end]) => outcome(
            expect_two_strings(value, end)
                .map(|(value, end)| value.strip_suffix(end).unwrap_or(value).to_owned()),
        ),
        ("join", [TemplateValue::List(list), with]) => {
            let texts: Result<Vec<_>, _> = list.iter().map(expect_string).collect();
            outcome(texts.and_then(|texts| Ok(texts.join(expect_string(with)?))))
        }
        ("join", [other, _]) => Err(TemplateErrorKind::NeedsList(other.type_description())),
        ("replace", [value, from, to, TemplateValue::Int(times)]) => {
            outcome(expect_two_strings(from, to).and_then(|(from, to)| {
                let value = expect_string(value)?;
                // A negative count replaces all occurrences.
                Ok(usize::try_from(*times).map_or_else(
                    |_| value.replace(from, to),
                    |times| value.replacen(from, to, times),
                ))
            }))
        }
        ("replace", _) => Err(TemplateErrorKind::NeedsCount),
        _ => return None,
    })
}

fn call_go_template_builtin(name: &str, arguments: &[TemplateValue]) -> FunctionResult {
    let first = arguments.first();
    let last_argument = || arguments.last().cloned().unwrap_or(TemplateValue::Nil);
    match (name, arguments) {
        ("eq", [one, others @ ..]) => {
            let same: Result<Vec<bool>, TemplateErrorKind> =
                others.iter().map(|other| template_values_equal(one, other)).collect();
            Ok(TemplateValue::Bool(same?.contains(&true)))
        }
        ("ne", [one, other]) => Ok(TemplateValue::Bool(!template_values_equal(one, other)?)),
        ("lt" | "le" | "gt" | "ge", [one, other]) => {
            let order = match (one, other) {
                (TemplateValue::Int(one), TemplateValue::Int(other)) => one.cmp(other),
                (TemplateValue::Text(one), TemplateValue::Text(other)) => one.cmp(other),
                _ => return Err(not_comparable_error(one, other)),
            };
            Ok(TemplateValue::Bool(match name {
                "lt" => order.is_lt(),
                "le" => order.is_le(),
                "gt" => order.is_gt(),
                _ => order.is_ge(),
            }))
        }
        ("and", _) => Ok(arguments
            .iter()
            .find(|value| !value.is_truthy())
            .cloned()
            .unwrap_or_else(last_argument)),
        ("or", _) => Ok(arguments
            .iter()
            .find(|value| value.is_truthy())
            .cloned()
            .unwrap_or_else(last_argument)),
        ("not", [value]) => Ok(TemplateValue::Bool(!value.is_truthy())),
        ("len", [value]) => {
            let length = match value {
                TemplateValue::Text(text) => text.len(),
                TemplateValue::List(list) => list.len(),
                TemplateValue::Map(map) => map.len(),
                other => return Err(TemplateErrorKind::NoLength(other.type_description())),
            };
            Ok(TemplateValue::Int(i64::try_from(length).unwrap_or(i64::MAX)))
        }
        ("index", [TemplateValue::List(list), TemplateValue::Int(at)]) => {
            let found = usize::try_from(*at).ok().and_then(|at| list.get(at));
            found.cloned().ok_or(TemplateErrorKind::OutOfRange { index: *at, length: list.len() })
        }
        ("index", _) => Err(TemplateErrorKind::NeedsListAndIndex),
        ("print", _) => Ok(TemplateValue::Text(format_like_go_print(arguments))),
        ("printf", _) => {
            let format = first.map(expect_string).transpose()?.unwrap_or_default();
            format_like_go_printf(format, &arguments[1..]).map(TemplateValue::Text)
        }
        _ => Err(TemplateErrorKind::UnknownFunction(name.to_owned())),
    }
}

fn expect_string(value: &TemplateValue) -> Result<&str, TemplateErrorKind> {
    match value {
        TemplateValue::Text(text) => Ok(text),
        other => Err(TemplateErrorKind::NeedsString(other.type_description())),
    }
}

fn expect_two_strings<'a>(
    one: &'a TemplateValue,
    other: &'a TemplateValue,
) -> Result<(&'a str, &'a str), TemplateErrorKind> {
    Ok((expect_string(one)?, expect_string(other)?))
}

fn template_values_equal(
    one: &TemplateValue,
    other: &TemplateValue,
) -> Result<bool, TemplateErrorKind> {
    match (one, other) {
        (TemplateValue::Text(_), TemplateValue::Text(_))
        | (TemplateValue::Int(_), TemplateValue::Int(_))
        | (TemplateValue::Bool(_), TemplateValue::Bool(_)) => Ok(one == other),
        _ => Err(not_comparable_error(one, other)),
    }
}

fn not_comparable_error(one: &TemplateValue, other: &TemplateValue) -> TemplateErrorKind {
    TemplateErrorKind::NotComparable(one.type_description(), other.type_description())
}

fn split_into_template_list(value: &str, by: &str) -> TemplateValue {
    if by.is_empty() {
        return TemplateValue::from_strings(value.chars().map(String::from));
    }
    TemplateValue::from_strings(value.split(by).map(str::to_owned))
}

/// Implements Go's `print`, which puts a space between two operands if neither is a string.
fn format_like_go_print(values: &[TemplateValue]) -> String {
    let is_text = |value: &TemplateValue| matches!(value, TemplateValue::Text(_));
    let mut output = String::new();
    for (index, value) in values.iter().enumerate() {
        if index > 0 && !is_text(value) && !is_text(&values[index - 1]) {
            output.push(' ');
        }
        output.push_str(&value.to_string());
    }
    output
}

fn path_base(path: &str) -> String {
    let trimmed = path.trim_end_matches('/');
    match (path, trimmed) {
        ("", _) => ".".to_owned(),
        (_, "") => "/".to_owned(),
        (_, trimmed) => trimmed.rsplit('/').next().unwrap_or_default().to_owned(),
    }
}

fn path_dir(path: &str) -> String {
    match path.rsplit_once('/') {
        None => ".".to_owned(),
        Some((before, _)) => match before.trim_end_matches('/') {
            "" => "/".to_owned(),
            before => before.to_owned(),
        },
    }
}
