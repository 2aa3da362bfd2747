//! The functions that a template may call: confd's key and string functions, and Go's built-in
//! ones.

use super::{Keys, error::Mistake, keys::Names, printf::printf, value::Value};

/// The name of each template function, with its minimum and maximum number of arguments.
const FUNCTIONS: &[(&str, usize, usize)] = &[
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

pub(super) fn is_function(name: &str) -> bool {
    FUNCTIONS.iter().any(|(known, ..)| *known == name)
}

/// Calls the template function `name`. Errors include the function's name.
pub(super) fn call(name: &str, arguments: &[Value], keys: &Keys) -> Result<Value, Mistake> {
    let Some(&(function, fewest, most)) = FUNCTIONS.iter().find(|(known, ..)| *known == name)
    else {
        return Err(Mistake::UnknownFunction(name.to_owned()));
    };
    if !(fewest..=most).contains(&arguments.len()) {
        return Err(Mistake::ArgumentCount { function, given: arguments.len() });
    }
    of_keys(name, arguments, keys)
        .or_else(|| of_texts(name, arguments))
        .unwrap_or_else(|| of_go(name, arguments))
        .map_err(|mistake| Mistake::InFunction { function, mistake: Box::new(mistake) })
}

type Outcome = Result<Value, Mistake>;

/// Calls one of confd's key functions. Returns `None` if `name` is not one of them.
fn of_keys(name: &str, arguments: &[Value], keys: &Keys) -> Option<Outcome> {
    let known = ["exists", "get", "getv", "gets", "getvs", "ls", "lsdir"];
    known.contains(&name).then(|| {
        let key = text(&arguments[0])?;
        let missing = || Mistake::MissingKey(key.to_owned());
        match (name, arguments) {
            ("exists", _) => Ok(Value::Bool(keys.get(key).is_some())),
            ("get", _) => {
                let value = keys.get(key).ok_or_else(missing)?;
                Ok(Value::Pair(key.to_owned(), value.to_owned()))
            }
            ("getv", [_, otherwise]) => {
                let value = keys.get(key).map(|value| Value::Text(value.to_owned()));
                Ok(value.unwrap_or_else(|| otherwise.clone()))
            }
            ("getv", _) => keys.get(key).map(|v| Value::Text(v.to_owned())).ok_or_else(missing),
            ("gets", _) => {
                let all = keys.all(key)?.into_iter();
                Ok(Value::List(all.map(|(key, value)| Value::Pair(key, value)).collect()))
            }
            ("getvs", _) => {
                let mut values: Vec<_> =
                    keys.all(key)?.into_iter().map(|(_, value)| value).collect();
                values.sort();
                Ok(Value::texts(values))
            }
            ("lsdir", _) => Ok(Value::texts(keys.list(key, Names::Directories))),
            _ => Ok(Value::texts(keys.list(key, Names::All))),
        }
    })
}

fn of_texts(name: &str, arguments: &[Value]) -> Option<Outcome> {
    let outcome = |found: Result<String, Mistake>| found.map(Value::Text);
    Some(match (name, arguments) {
        ("base", [path]) => outcome(text(path).map(base)),
        ("dir", [path]) => outcome(text(path).map(dir)),
        ("toUpper", [value]) => outcome(text(value).map(str::to_uppercase)),
        ("toLower", [value]) => outcome(text(value).map(str::to_lowercase)),
        ("split", [value, by]) => both(value, by).map(|(value, by)| split(value, by)),
        ("contains", [value, part]) => {
            both(value, part).map(|(value, part)| Value::Bool(value.contains(part)))
        }
        ("trimSuffix", [value, end]) => outcome(
            both(value, end)
                .map(|(value, end)| value.strip_suffix(end).unwrap_or(value).to_owned()),
        ),
        ("join", [Value::List(list), with]) => {
            let texts: Result<Vec<_>, _> = list.iter().map(text).collect();
            outcome(texts.and_then(|texts| Ok(texts.join(text(with)?))))
        }
        ("join", [other, _]) => Err(Mistake::NeedsList(other.kind())),
        ("replace", [value, from, to, Value::Int(times)]) => {
            outcome(both(from, to).and_then(|(from, to)| {
                let value = text(value)?;
                // A negative count replaces all occurrences.
                Ok(usize::try_from(*times).map_or_else(
                    |_| value.replace(from, to),
                    |times| value.replacen(from, to, times),
                ))
            }))
        }
        ("replace", _) => Err(Mistake::NeedsCount),
        _ => return None,
    })
}

fn of_go(name: &str, arguments: &[Value]) -> Outcome {
    let first = arguments.first();
    let final_one = || arguments.last().cloned().unwrap_or(Value::Nothing);
    match (name, arguments) {
        ("eq", [one, others @ ..]) => {
            let same: Result<Vec<bool>, Mistake> =
                others.iter().map(|other| same(one, other)).collect();
            Ok(Value::Bool(same?.contains(&true)))
        }
        ("ne", [one, other]) => Ok(Value::Bool(!same(one, other)?)),
        ("lt" | "le" | "gt" | "ge", [one, other]) => {
            let order = match (one, other) {
                (Value::Int(one), Value::Int(other)) => one.cmp(other),
                (Value::Text(one), Value::Text(other)) => one.cmp(other),
                _ => return Err(unlike(one, other)),
            };
            Ok(Value::Bool(match name {
                "lt" => order.is_lt(),
                "le" => order.is_le(),
                "gt" => order.is_gt(),
                _ => order.is_ge(),
            }))
        }
        ("and", _) => {
            Ok(arguments.iter().find(|value| !value.is_true()).cloned().unwrap_or_else(final_one))
        }
        ("or", _) => {
            Ok(arguments.iter().find(|value| value.is_true()).cloned().unwrap_or_else(final_one))
        }
        ("not", [value]) => Ok(Value::Bool(!value.is_true())),
        ("len", [value]) => {
            let length = match value {
                Value::Text(text) => text.len(),
                Value::List(list) => list.len(),
                Value::Map(map) => map.len(),
                other => return Err(Mistake::NoLength(other.kind())),
            };
            Ok(Value::Int(i64::try_from(length).unwrap_or(i64::MAX)))
        }
        ("index", [Value::List(list), Value::Int(at)]) => {
            let found = usize::try_from(*at).ok().and_then(|at| list.get(at));
            found.cloned().ok_or(Mistake::OutOfRange { index: *at, length: list.len() })
        }
        ("index", _) => Err(Mistake::NeedsListAndIndex),
        ("print", _) => Ok(Value::Text(print(arguments))),
        ("printf", _) => {
            let format = first.map(text).transpose()?.unwrap_or_default();
            printf(format, &arguments[1..]).map(Value::Text)
        }
        _ => Err(Mistake::UnknownFunction(name.to_owned())),
    }
}

fn text(value: &Value) -> Result<&str, Mistake> {
    match value {
        Value::Text(text) => Ok(text),
        other => Err(Mistake::NeedsText(other.kind())),
    }
}

fn both<'a>(one: &'a Value, other: &'a Value) -> Result<(&'a str, &'a str), Mistake> {
    Ok((text(one)?, text(other)?))
}

fn same(one: &Value, other: &Value) -> Result<bool, Mistake> {
    match (one, other) {
        (Value::Text(_), Value::Text(_))
        | (Value::Int(_), Value::Int(_))
        | (Value::Bool(_), Value::Bool(_)) => Ok(one == other),
        _ => Err(unlike(one, other)),
    }
}

fn unlike(one: &Value, other: &Value) -> Mistake {
    Mistake::NotComparable(one.kind(), other.kind())
}

fn split(value: &str, by: &str) -> Value {
    if by.is_empty() {
        return Value::texts(value.chars().map(String::from));
    }
    Value::texts(value.split(by).map(str::to_owned))
}

/// Implements Go's `print`, which puts a space between two operands if neither is a string.
fn print(values: &[Value]) -> String {
    let is_text = |value: &Value| matches!(value, Value::Text(_));
    let mut shown = String::new();
    for (index, value) in values.iter().enumerate() {
        if index > 0 && !is_text(value) && !is_text(&values[index - 1]) {
            shown.push(' ');
        }
        shown.push_str(&value.to_string());
    }
    shown
}

fn base(path: &str) -> String {
    let trimmed = path.trim_end_matches('/');
    match (path, trimmed) {
        ("", _) => ".".to_owned(),
        (_, "") => "/".to_owned(),
        (_, trimmed) => trimmed.rsplit('/').next().unwrap_or_default().to_owned(),
    }
}

fn dir(path: &str) -> String {
    match path.rsplit_once('/') {
        None => ".".to_owned(),
        Some((before, _)) => match before.trim_end_matches('/') {
            "" => "/".to_owned(),
            before => before.to_owned(),
        },
    }
}
