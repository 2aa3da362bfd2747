//! Readers of single values: from what a file says to what the program can use, or a complaint that
//! says what to write instead.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use lockkeeper_core::{
    channel::release::plain,
    cycle::hook::Point,
    lock::semaphore::{MOST_GROUPS, is_group_name},
    packages::choice::{Origins, Pattern},
    text::{self, Precision},
};
use semver::VersionReq;
use toml::de::DeValue;

use super::{
    choices::Choice,
    duration::{self, DurationError},
    error::Kind,
    rate::Rate,
    reader::{Node, Reader},
    suggest,
};

/// What is wrong with a text, and what to do.
pub(super) type Complaint = (String, Option<String>);

/// A string.
pub(super) fn text(reader: &mut Reader<'_>, key: &str, node: &Node<'_>) -> Option<String> {
    if let DeValue::String(text) = node.get_ref() {
        return Some(text.to_string());
    }
    reader.wrong_type(key, node, "a string", None);
    None
}

/// A string that `parse` understands.
pub(super) fn parsed<T>(
    reader: &mut Reader<'_>,
    key: &str,
    node: &Node<'_>,
    parse: impl FnOnce(&str) -> Result<T, Complaint>,
) -> Option<T> {
    let text = text(reader, key, node)?;
    match parse(&text) {
        Ok(value) => Some(value),
        Err((problem, help)) => {
            reader.complain(Kind::BadValue, key, node, problem, help);
            None
        }
    }
}

/// A list of strings, each of which `check` finds good; or one string.
pub(super) fn texts(
    check: impl Fn(&str) -> Result<(), Complaint>,
) -> impl Fn(&mut Reader<'_>, &str, &Node<'_>) -> Option<Vec<String>> {
    move |reader, key, node| {
        let nodes: Vec<&Node<'_>> = match node.get_ref() {
            DeValue::Array(array) => array.iter().collect(),
            // One alone; with a comma it would be several, or a strange one.
            DeValue::String(text) if !text.contains(',') => vec![node],
            _ => {
                let help = Some("write [\"…\", \"…\"]".to_owned());
                reader.wrong_type(key, node, "a list of strings", help);
                return None;
            }
        };
        // All are read, so that all mistakes are found.
        let read_one =
            |node| parsed(reader, key, node, |text| check(text).map(|()| text.to_owned()));
        nodes.into_iter().map(read_one).collect::<Vec<_>>().into_iter().collect()
    }
}

/// A duration within bounds, both inclusive.
pub(super) fn between(
    least: Duration,
    most: Duration,
) -> impl Fn(&mut Reader<'_>, &str, &Node<'_>) -> Option<Duration> {
    move |reader, key, node| {
        if let DeValue::Integer(number) = node.get_ref() {
            let no_unit = DurationError::NoUnit(number.to_string());
            let help = Some(no_unit.help());
            reader.wrong_type(key, node, "a duration with a unit", help);
            return None;
        }
        parsed(reader, key, node, |text| {
            let value = duration::parse(text)
                .map_err(|error| (format!("duration {text:?} {error}"), Some(error.help())))?;
            let bound =
                |word, bound| (format!("{text:?} is too {word}"), Some(format!("at {bound}")));
            if value < least {
                return Err(bound(
                    "short",
                    format!("least \"{}\"", text::duration(least, Precision::Exact)),
                ));
            }
            if value > most {
                return Err(bound(
                    "long",
                    format!("most \"{}\"", text::duration(most, Precision::Exact)),
                ));
            }
            Ok(value)
        })
    }
}

/// One of a few words.
pub(super) fn choice<T: Choice>(reader: &mut Reader<'_>, key: &str, node: &Node<'_>) -> Option<T> {
    word(reader, key, node, (T::WHAT, T::EVERY), T::word)
}

fn word<T: Copy>(
    reader: &mut Reader<'_>,
    key: &str,
    node: &Node<'_>,
    (what, all): (&str, &[T]),
    name: impl Fn(T) -> &'static str,
) -> Option<T> {
    parsed(reader, key, node, |text| {
        let plain = text.trim_ascii().to_ascii_lowercase().replace(['_', ' '], "-");
        let found = all.iter().copied().find(|known| name(*known) == plain);
        found.ok_or_else(|| {
            let names = || all.iter().map(|known| name(*known));
            let known = suggest::listed(names());
            let help = match suggest::nearest(text, names()) {
                Some(meant) => format!("did you mean \"{meant}\"? This version knows {known}"),
                None => format!("this version knows {known}"),
            };
            (format!("unknown {what} {text:?}"), Some(help))
        })
    })
}

/// `packages.origins`: a word, a pattern, or a list of them.
pub(super) fn origins(reader: &mut Reader<'_>, key: &str, node: &Node<'_>) -> Option<Origins> {
    let pattern = |text: &str| match Pattern::parse(text) {
        Ok(_) => Ok(()),
        Err(_) if Origins::in_list(text).is_some() => Ok(()),
        Err(why) => {
            let help = "write such as \"o=Debian,n=${codename}-security\"".to_owned();
            Err((format!("{text:?} is no pattern of archives: {why}"), Some(help)))
        }
    };
    match node.get_ref() {
        DeValue::Array(_) => return texts(pattern)(reader, key, node).map(Origins::Patterns),
        DeValue::String(text) if text.contains('=') => {
            let one = parsed(reader, key, node, |text| pattern(text).map(|()| text.to_owned()));
            return one.map(|one| Origins::Patterns(vec![one]));
        }
        _ => {}
    }
    let all = Origins::WORDS.map(|(word, _)| word);
    let found = word(reader, key, node, ("choice of archives", &all), |word| word)?;
    Origins::WORDS.into_iter().find_map(|(word, origins)| (word == found).then_some(origins))
}

/// One of `packages.allow` and `packages.deny`: the name of a package, `*` for anything.
pub(super) fn package(text: &str) -> Result<(), Complaint> {
    let good =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"+-.*".contains(&byte);
    if !text.is_empty() && text.bytes().all(good) {
        return Ok(());
    }
    let help = "write the name of a package, such as \"linux-image-*\"".to_owned();
    Err((format!("{text:?} cannot be the name of a package"), Some(help)))
}

/// `packages.deny`, and what its names mean as regular expressions: unattended-upgrades has such, and to deny
/// a package too many is better than to install one that nobody wants. `python3.*` stays a name with a dot, and
/// is `python3` besides.
pub(super) fn denied(names: &[String]) -> Vec<String> {
    let meant = |name: &String| {
        let (head, _) = name.split_once(".*")?;
        let is_version = head.ends_with(|letter: char| letter.is_ascii_digit());
        Some(if is_version { head.to_owned() } else { name.replace(".*", "*") })
    };
    names.iter().cloned().chain(names.iter().filter_map(meant)).collect()
}

/// A whole number within bounds, both inclusive.
pub(super) fn count(
    least: u32,
    most: u32,
) -> impl Fn(&mut Reader<'_>, &str, &Node<'_>) -> Option<u32> {
    move |reader, key, node| {
        let DeValue::Integer(number) = node.get_ref() else {
            reader.wrong_type(key, node, "a number", None);
            return None;
        };
        let good = |number: &u32| (least..=most).contains(number);
        let read = u32::from_str_radix(number.as_str(), number.radix()).ok().filter(good);
        if read.is_none() {
            let problem = format!("{number} is out of range");
            reader.complain(Kind::BadValue, key, node, problem, format!("{least} to {most}"));
        }
        read
    }
}

/// Yes or no.
pub(super) fn flag(reader: &mut Reader<'_>, key: &str, node: &Node<'_>) -> Option<bool> {
    let DeValue::Boolean(flag) = node.get_ref() else {
        reader.wrong_type(key, node, "true or false", None);
        return None;
    };
    Some(*flag)
}

/// `canary.follow`: the name of a group; empty for none.
#[expect(clippy::option_option, reason = "read or not, and set or not")]
pub(super) fn follow(
    reader: &mut Reader<'_>,
    key: &str,
    node: &Node<'_>,
) -> Option<Option<String>> {
    parsed(reader, key, node, |text| match text {
        "" => Ok(None),
        name => group_name(name).map(Some),
    })
}

/// `lock.group`: one name or a list of names; sorted, each once.
pub(super) fn groups(reader: &mut Reader<'_>, key: &str, node: &Node<'_>) -> Option<Vec<String>> {
    let parts: Vec<&Node<'_>> = match node.get_ref() {
        DeValue::Array(array) => array.iter().collect(),
        _ => vec![node],
    };
    if parts.is_empty() || parts.len() > MOST_GROUPS {
        let problem = format!("names {} groups", parts.len());
        let help = format!("name at least one and at most {MOST_GROUPS}");
        reader.complain(Kind::BadValue, key, node, problem, help);
        return None;
    }
    // All are read, so that all mistakes are found.
    let read: Vec<_> = parts.into_iter().map(|part| group(reader, key, part)).collect();
    let mut groups = read.into_iter().collect::<Option<Vec<_>>>()?;
    groups.sort();
    groups.dedup();
    Some(groups)
}

fn group(reader: &mut Reader<'_>, key: &str, node: &Node<'_>) -> Option<String> {
    parsed(reader, key, node, group_name)
}

fn group_name(text: &str) -> Result<String, Complaint> {
    if is_group_name(text) {
        return Ok(text.to_owned());
    }
    let help = "letters, digits, \".\" and \"-\" only".to_owned();
    Err((format!("{text:?} cannot be the name of a group"), Some(help)))
}

/// `etcd.prefix`
pub(super) fn prefix(reader: &mut Reader<'_>, key: &str, node: &Node<'_>) -> Option<String> {
    parsed(reader, key, node, |text| {
        let good = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        let segment = |segment: &str| !segment.is_empty() && segment.bytes().all(good);
        if text.strip_prefix('/').is_some_and(|rest| rest.split('/').all(segment)) {
            return Ok(text.to_owned());
        }
        let help = "begin with \"/\", do not end with it, and use letters, digits, \".\", \"_\" \
                    and \"-\" between: \"/lockkeeper/v1\"";
        Err((format!("{text:?} cannot be a prefix"), Some(help.to_owned())))
    })
}

/// `channel.name`: empty for none.
#[expect(clippy::option_option, reason = "read or not, and set or not")]
pub(super) fn channel(
    reader: &mut Reader<'_>,
    key: &str,
    node: &Node<'_>,
) -> Option<Option<String>> {
    parsed(reader, key, node, |text| match text {
        "" => Ok(None),
        name if plain(name) => Ok(Some(name.to_owned())),
        name => {
            let help = "write its name, such as \"stable\"".to_owned();
            Err((format!("{name:?} is not the name of a channel"), Some(help)))
        }
    })
}

/// `channel.omaha_app`: empty for none.
pub(super) fn application(reader: &mut Reader<'_>, key: &str, node: &Node<'_>) -> Option<String> {
    parsed(reader, key, node, |text| {
        if text.bytes().all(|byte| byte.is_ascii_graphic()) && text.len() <= 255 {
            return Ok(text.to_owned());
        }
        let help = "write the application's id, as the server shows it".to_owned();
        Err((format!("{text:?} is no id of an application"), Some(help)))
    })
}

/// `channel.within`: empty for all.
#[expect(clippy::option_option, reason = "read or not, and set or not")]
pub(super) fn within(
    reader: &mut Reader<'_>,
    key: &str,
    node: &Node<'_>,
) -> Option<Option<VersionReq>> {
    parsed(reader, key, node, |text| {
        if text.is_empty() {
            return Ok(None);
        }
        VersionReq::parse(text).map(Some).map_err(|error| {
            let help = "write a range as Cargo has them: \"<2027\", \"=2026.9.0\", \"~2026.9\"";
            (format!("{text:?} is no range of versions: {error}"), Some(help.to_owned()))
        })
    })
}

/// A file that may be left unset: empty, or an absolute path.
#[expect(clippy::option_option, reason = "read or not, and set or not")]
pub(super) fn file(reader: &mut Reader<'_>, key: &str, node: &Node<'_>) -> Option<Option<PathBuf>> {
    parsed(reader, key, node, |text| match Path::new(text) {
        _ if text.is_empty() => Ok(None),
        path if path.is_absolute() && !text.contains(char::is_control) => Ok(Some(path.into())),
        _ => {
            let help = "write the whole path, beginning with \"/\", or \"\" for none".to_owned();
            Err((format!("{text:?} is not an absolute path"), Some(help)))
        }
    })
}

/// `download.limit`: empty for none.
#[expect(clippy::option_option, reason = "read or not, and set or not")]
pub(super) fn rate(reader: &mut Reader<'_>, key: &str, node: &Node<'_>) -> Option<Option<Rate>> {
    parsed(reader, key, node, |text| {
        if text.is_empty() {
            return Ok(None);
        }
        let help = "write a rate such as \"500kB/s\", \"2MiB/s\" or \"10Mbit/s\"".to_owned();
        Rate::parse(text).map(Some).map_err(|error| (format!("{text:?} {error}"), Some(help)))
    })
}

/// `etcd.user`: empty for none.
#[expect(clippy::option_option, reason = "read or not, and set or not")]
pub(super) fn user(reader: &mut Reader<'_>, key: &str, node: &Node<'_>) -> Option<Option<String>> {
    parsed(reader, key, node, |text| {
        let odd = |letter: char| letter.is_whitespace() || letter.is_control() || letter == ':';
        if text.contains(odd) {
            let help = "write the user's name alone; the password has a file of its own".to_owned();
            return Err((format!("{text:?} cannot be a user of etcd"), Some(help)));
        }
        Ok((!text.is_empty()).then(|| text.to_owned()))
    })
}

/// One of `workloads.ignore`: a unit or container name, `*` for anything.
pub(super) fn pattern(text: &str) -> Result<(), Complaint> {
    if !text.is_empty()
        && !text.contains(|letter: char| letter.is_whitespace() || letter.is_control())
    {
        return Ok(());
    }
    let help = "write the name of a unit or container, such as \"backup*.service\"".to_owned();
    Err((format!("{text:?} cannot be a name"), Some(help)))
}

/// One of `workloads.users`: a user's name, `*` for anything.
pub(super) fn account(text: &str) -> Result<(), Complaint> {
    let odd =
        |letter: char| letter.is_whitespace() || letter.is_control() || ":/,".contains(letter);
    let help = |text: &str| {
        Err((text.to_owned(), Some("write a user's name, such as \"alice\"".to_owned())))
    };
    if text.is_empty() || text.contains(odd) {
        return help(&format!("{text:?} cannot be the name of a user"));
    }
    if text == "root" {
        return help("root's containers are looked after without that");
    }
    Ok(())
}

/// One of `containers.pull` and `containers.update`: an image as containers name it, `*` for anything.
pub(super) fn image(text: &str) -> Result<(), Complaint> {
    if pattern(text).is_ok() {
        return Ok(());
    }
    let help = "write it as containers do, such as \"registry.example.com/shop/*\"".to_owned();
    Err((format!("{text:?} cannot be the name of an image"), Some(help)))
}

/// One of `services.never` and `services.by_reboot`: the whole name of a unit, `*` for anything.
pub(super) fn unit_pattern(text: &str) -> Result<(), Complaint> {
    pattern(text)?;
    if text.contains(['.', '*']) {
        return Ok(());
    }
    let help = format!("write it with its kind, such as \"{text}.service\"");
    Err((format!("{text:?} is not a unit's whole name"), Some(help)))
}

/// One of `hooks.advisory`: `POINT/NAME`, `*` for anything.
pub(super) fn hook(text: &str) -> Result<(), Complaint> {
    let complain = |problem: String, help: String| Err((problem, Some(help)));
    let points = || Point::ALL.into_iter().map(Point::word).chain(["*"]);
    let Some((point, name)) = text.split_once('/') else {
        let help = "write its point and its name, such as \"pre-apply/10-pool\"".to_owned();
        return complain(format!("{text:?} does not name a hook"), help);
    };
    if !points().any(|known| known == point) {
        let help = format!("the points are {}", suggest::listed(points()));
        return complain(format!("unknown point {point:?} of {text:?}"), help);
    }
    if name.is_empty() || name.contains(|c: char| !c.is_ascii_alphanumeric() && !"._-*".contains(c))
    {
        let help = "write the name of its file; \"*\" stands for anything".to_owned();
        return complain(format!("{text:?} does not name a hook"), help);
    }
    Ok(())
}

/// One of `hooks.timeouts`: `POINT/NAME=DURATION`.
pub(super) fn hook_timeout(text: &str) -> Result<(), Complaint> {
    const LONGEST: Duration = Duration::from_secs(24 * 3600);
    let help =
        || Some("write \"pre-apply/10-pool=20m\"; at least \"1s\", at most \"1d\"".to_owned());
    hook(text.split_once('=').map_or(text, |(name, _)| name))?;
    match limit_of(text) {
        Some((_, limit)) if limit >= Duration::from_secs(1) && limit <= LONGEST => Ok(()),
        Some(_) | None => Err((format!("{text:?} is not a hook with its limit"), help())),
    }
}

/// A hook and its limit.
pub(super) fn limit_of(text: &str) -> Option<(String, Duration)> {
    let (name, limit) = text.split_once('=')?;
    Some((name.to_owned(), duration::parse(limit.trim()).ok()?))
}
