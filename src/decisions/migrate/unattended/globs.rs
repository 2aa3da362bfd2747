//! Converts the regular expressions in the package lists of unattended-upgrades into lockkeeper's
//! glob patterns, which support only `*`.

use lockkeeper_core::glob::matches_glob;
use regex_syntax::{
    ParserBuilder,
    hir::{Class, Hir, HirKind, Look, Repetition},
};

/// Maximum number of globs for one regular expression; nobody would write a longer list by hand.
const MAX_GLOBS_PER_REGEX: usize = 32;

/// The glob patterns that a regular expression was converted into.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum GlobsFromRegex {
    /// The globs match exactly the same package names. Empty if the expression matches no valid
    /// package name.
    Exact(Vec<String>),
    /// The globs match every name that the expression matches, and possibly more.
    Superset(Vec<String>),
}

/// Converts `expression` into globs. The expression is anchored at the start of a name, as in
/// Python's `re.match`. Returns `None` if it cannot be converted.
pub(super) fn regex_to_globs(expression: &str) -> Option<GlobsFromRegex> {
    let parser = ParserBuilder::new().unicode(false).utf8(false).build().parse(expression);
    let hir = trim_trailing_regex_repetitions(parser.ok()?);
    let exact = expand_regex_alternatives(&hir, true)
        .map(|words| minimal_globs(&words))
        .filter(|globs| globs.len() <= MAX_GLOBS_PER_REGEX);
    exact.map(GlobsFromRegex::Exact).or_else(|| {
        let superset = minimal_globs(&expand_regex_alternatives(&hir, false)?);
        // A lone `*` matches every package, so it is no useful approximation.
        (superset != ["*"]).then_some(GlobsFromRegex::Superset(superset))
    })
}

/// One element of a glob: a literal character, a wildcard or an anchor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum GlobPart {
    Literal(u8),
    Wildcard,
    Start,
    End,
}

type GlobAlternatives = Vec<Vec<GlobPart>>;

/// Returns whether `byte` may appear in a package name (Debian Policy 5.6.7).
fn is_package_name_char(byte: u8) -> bool {
    byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"+-.".contains(&byte)
}

/// Reduces trailing repetitions to their minimum count. The match is not anchored at the end, so
/// this does not change its meaning.
fn trim_trailing_regex_repetitions(hir: Hir) -> Hir {
    let HirKind::Concat(parts) = hir.kind() else { return minimize_repetition(hir) };
    let mut parts = parts.clone();
    while let Some(last) = parts.pop().map(minimize_repetition) {
        if *last.kind() != HirKind::Empty {
            parts.push(last);
            break;
        }
    }
    Hir::concat(parts)
}

fn minimize_repetition(hir: Hir) -> Hir {
    match hir.kind() {
        HirKind::Repetition(repeated) => {
            let max = Some(repeated.min);
            Hir::repetition(Repetition { max, ..repeated.clone() })
        }
        _ => hir,
    }
}

/// Expands an expression into all of its alternatives. Returns `None` if there are too many, or if
/// `exactly` is set and globs cannot express it exactly.
fn expand_regex_alternatives(hir: &Hir, exactly: bool) -> Option<GlobAlternatives> {
    let any = || (!exactly).then(|| vec![vec![GlobPart::Wildcard]]);
    let words = match hir.kind() {
        HirKind::Empty => vec![vec![]],
        HirKind::Literal(literal) => expand_regex_literal(&literal.0),
        HirKind::Class(class) => {
            expand_regex_class(class).filter(|words| exactly || words.len() == 1).or_else(any)?
        }
        HirKind::Look(Look::Start | Look::StartLF) => vec![vec![GlobPart::Start]],
        HirKind::Look(Look::End | Look::EndLF) => vec![vec![GlobPart::End]],
        HirKind::Look(_) if exactly => return None,
        HirKind::Look(_) => vec![vec![]],
        HirKind::Repetition(repeated) => expand_regex_repetition(repeated, exactly).or_else(any)?,
        HirKind::Capture(capture) => expand_regex_alternatives(&capture.sub, exactly)?,
        HirKind::Concat(parts) => {
            let mut words = vec![vec![]];
            for part in parts {
                words = concatenate_glob_alternatives(
                    &words,
                    &expand_regex_alternatives(part, exactly)?,
                )?;
            }
            words
        }
        HirKind::Alternation(parts) => {
            let parts: Option<Vec<GlobAlternatives>> =
                parts.iter().map(|part| expand_regex_alternatives(part, exactly)).collect();
            parts?.concat()
        }
    };
    (words.len() <= MAX_GLOBS_PER_REGEX).then_some(words)
}

/// Expands a literal. It has no alternatives if it contains a character that package names cannot
/// have.
fn expand_regex_literal(bytes: &[u8]) -> GlobAlternatives {
    let good = bytes.iter().all(|byte| is_package_name_char(*byte));
    let word = || bytes.iter().map(|byte| GlobPart::Literal(*byte)).collect();
    good.then(word).into_iter().collect()
}

fn expand_regex_class(class: &Class) -> Option<GlobAlternatives> {
    let Class::Bytes(class) = class else { return None };
    let letters = class.ranges().iter().flat_map(|range| range.start()..=range.end());
    Some(
        letters
            .filter(|byte| is_package_name_char(*byte))
            .map(|byte| vec![GlobPart::Literal(byte)])
            .collect(),
    )
}

fn matches_any_package_name_char(hir: &Hir) -> bool {
    let HirKind::Class(class) = hir.kind() else { return false };
    let all = (0..=u8::MAX).filter(|byte| is_package_name_char(*byte)).count();
    expand_regex_class(class).is_some_and(|words| words.len() == all)
}

fn expand_regex_repetition(repeated: &Repetition, exactly: bool) -> Option<GlobAlternatives> {
    let endless = repeated.max.is_none();
    if endless && repeated.min == 0 && matches_any_package_name_char(&repeated.sub) {
        return Some(vec![vec![GlobPart::Wildcard]]);
    }
    if endless && exactly {
        return None;
    }
    let sub = expand_regex_alternatives(&repeated.sub, exactly)?;
    let most = repeated.max.unwrap_or(repeated.min);
    let mut times = vec![vec![]];
    let mut words = Vec::new();
    for count in 0..=most {
        if count >= repeated.min {
            words.extend(times.clone());
        }
        if words.len() > MAX_GLOBS_PER_REGEX {
            return None;
        }
        times = concatenate_glob_alternatives(&times, &sub)?;
    }
    if endless {
        concatenate_glob_alternatives(&words, &vec![vec![GlobPart::Wildcard]])
    } else {
        Some(words)
    }
}

fn concatenate_glob_alternatives(
    heads: &GlobAlternatives,
    tails: &GlobAlternatives,
) -> Option<GlobAlternatives> {
    let small = heads.len() * tails.len() <= MAX_GLOBS_PER_REGEX;
    let join = |head: &Vec<GlobPart>| {
        let head = head.clone();
        tails.iter().map(move |tail| [&head[..], tail].concat())
    };
    small.then(|| heads.iter().flat_map(join).collect())
}

/// Converts alternatives into sorted globs, and drops those that another glob already covers.
fn minimal_globs(words: &GlobAlternatives) -> Vec<String> {
    let mut globs: Vec<String> = words.iter().filter_map(|word| format_glob(word)).collect();
    globs.sort();
    globs.dedup();
    let is_covered =
        |glob: &String| globs.iter().any(|other| other != glob && matches_glob(other, glob));
    globs.iter().filter(|glob| !is_covered(glob)).cloned().collect()
}

/// Formats one alternative as a glob. Returns `None` if it can match no package name: it has a
/// literal before `^` or after `$`, or it is empty.
fn format_glob(word: &[GlobPart]) -> Option<String> {
    let start = word.iter().rposition(|part| *part == GlobPart::Start).map_or(0, |at| at + 1);
    let end = word.iter().position(|part| *part == GlobPart::End);
    let is_anchored_at_end = end.is_some();
    let end = end.unwrap_or(word.len());
    let mut outside = word[..start].iter().chain(&word[end..]);
    if outside.any(|part| matches!(part, GlobPart::Literal(_))) {
        return None;
    }
    let mut parts = word[start..end.max(start)].to_vec();
    parts.extend((!is_anchored_at_end).then_some(GlobPart::Wildcard));
    parts.dedup_by(|a, b| *a == GlobPart::Wildcard && *b == GlobPart::Wildcard);
    let letter =
        |part: &GlobPart| if let GlobPart::Literal(byte) = part { char::from(*byte) } else { '*' };
    (!parts.is_empty()).then(|| parts.iter().map(letter).collect())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn expressions_convert_to_exact_globs_or_a_superset() {
        let same =
            |globs: &[&str]| Some(GlobsFromRegex::Exact(globs.iter().map(|&g| g.into()).collect()));
        let more = |globs: &[&str]| {
            Some(GlobsFromRegex::Superset(globs.iter().map(|&g| g.into()).collect()))
        };
        for (expression, expected) in [
            ("linux-", same(&["linux-*"])),
            ("^libc6$", same(&["libc6"])),
            ("libstdc\\+\\+6$", same(&["libstdc++6"])),
            ("postgresql-.*", same(&["postgresql-*"])),
            ("lib.*-dev$", same(&["lib*-dev"])),
            ("(lib)?xen(store)?", same(&["libxen*", "xen*"])),
            ("(lib)?xen(store)?$", same(&["libxen", "libxenstore", "xen", "xenstore"])),
            ("a|bc$", same(&["a*", "bc"])),
            ("docker-(ce|engine)$", same(&["docker-ce", "docker-engine"])),
            ("php[78]", same(&["php7*", "php8*"])),
            (
                "php[0-9.]+",
                same(&[
                    "php.*", "php0*", "php1*", "php2*", "php3*", "php4*", "php5*", "php6*",
                    "php7*", "php8*", "php9*",
                ]),
            ),
            ("", same(&["*"])),
            (".", None),
            (".[ab]", None),
            ("Linux-", same(&[])),
            ("a$b", same(&[])),
            ("x^a", same(&[])),
            ("(a|$^b)", same(&["a*"])),
            ("$", same(&[])),
            ("linux-image-5.10", more(&["linux-image-5*10*"])),
            ("php[0-9]+-fpm$", more(&["php*-fpm"])),
            ("nginx\\b", more(&["nginx*"])),
            ("(?!linux)", None),
            ("(", None),
            ("(?P<a>b)(?P=a)", None),
        ] {
            assert_eq!(regex_to_globs(expression), expected, "{expression}");
        }
    }

    fn arbitrary_regex() -> impl Strategy<Value = String> {
        let leaf = prop_oneof![
            6 => "[abc]",
            2 => Just(".".to_owned()),
            1 => Just(".*".to_owned()),
            1 => Just("[ab]".to_owned()),
            1 => Just("[^a]".to_owned()),
            1 => Just("^".to_owned()),
            1 => Just("$".to_owned()),
            1 => Just("\\b".to_owned()),
            1 => Just("B".to_owned()),
        ];
        leaf.prop_recursive(4, 12, 3, |inner| {
            prop_oneof![
                4 => prop::collection::vec(inner.clone(), 2..4).prop_map(|parts| parts.concat()),
                1 => prop::collection::vec(inner.clone(), 2..4)
                    .prop_map(|parts| format!("({})", parts.join("|"))),
                1 => (inner, "[?*+]|\\{1,2\\}")
                    .prop_map(|(part, times)| format!("({part}){times}")),
            ]
        })
    }

    /// Returns every name of one to four characters from `a`, `b` and `c`.
    fn all_short_package_names() -> Vec<String> {
        let mut names = vec![String::new()];
        for start in 0.. {
            if names[start].len() == 4 {
                break;
            }
            names.extend(["a", "b", "c"].map(|letter| format!("{}{letter}", names[start])));
        }
        names.split_off(1)
    }

    proptest! {
        #[test]
        fn globs_match_the_same_names_as_the_expression(expression in arbitrary_regex()) {
            let regex = regex::bytes::Regex::new(&format!("(?-u)^(?:{expression})")).unwrap();
            let Some(globs) = regex_to_globs(&expression) else { return Ok(()) };
            for name in all_short_package_names() {
                let regex_matches = regex.is_match(name.as_bytes());
                let globs_match = |globs: &[String]| globs.iter().any(|glob| matches_glob(glob, &name));
                match &globs {
                    GlobsFromRegex::Exact(globs) => prop_assert_eq!(globs_match(globs), regex_matches, "{} {:?}", name, globs),
                    GlobsFromRegex::Superset(globs) => prop_assert!(globs_match(globs) || !regex_matches, "{} {:?}", name, globs),
                }
            }
        }
    }
}
