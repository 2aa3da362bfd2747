//! Readers and validators for individual configuration values. A reader converts a TOML value to
//! its typed form, or reports an error with a hint and returns `None`.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use lockkeeper_core::{
    cycle::hook::HookPoint,
    lock::semaphore::{MAX_GROUPS_PER_NODE, is_valid_lock_group_name},
    packages::origin::{AllowedOrigins, OriginPattern},
    text::{self, DurationPrecision},
};
use lockkeeper_releases::release::is_path_and_url_safe_name;
use semver::VersionReq;
use toml::de::DeValue;

use super::{
    choices::KeywordSetting,
    duration::{self, DurationError},
    error::ConfigErrorKind,
    rate::DownloadRate,
    reader::{ConfigFileReader, TomlNode},
    suggest,
};

/// Describes an invalid value: the error message, and an optional hint on how to fix it.
pub(super) type ValueProblem = (String, Option<String>);

pub(super) fn read_string(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
) -> Option<String> {
    if let DeValue::String(text) = node.get_ref() {
        return Some(text.to_string());
    }
    reader.report_wrong_type(key, node, "a string", None);
    None
}

/// Reads a string and converts it with `parse`, reporting any error.
pub(super) fn read_and_parse_string<T>(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
    parse: impl FnOnce(&str) -> Result<T, ValueProblem>,
) -> Option<T> {
    let text = read_string(reader, key, node)?;
    match parse(&text) {
        Ok(value) => Some(value),
        Err((problem, help)) => {
            reader.report_error(ConfigErrorKind::BadValue, key, node, problem, help);
            None
        }
    }
}

/// Returns a reader for a list of strings that validates each with `check`. A single string counts
/// as a list of one.
pub(super) fn string_list_reader(
    check: impl Fn(&str) -> Result<(), ValueProblem>,
) -> impl Fn(&mut ConfigFileReader<'_>, &str, &TomlNode<'_>) -> Option<Vec<String>> {
    move |reader, key, node| {
        let nodes: Vec<&TomlNode<'_>> = match node.get_ref() {
            DeValue::Array(array) => array.iter().collect(),
            // Accept a single string unless it contains a comma, which suggests that a list was
            // intended.
            DeValue::String(text) if !text.contains(',') => vec![node],
            _ => {
                let help = Some("write [\"…\", \"…\"]".to_owned());
                reader.report_wrong_type(key, node, "a list of strings", help);
                return None;
            }
        };
        // Read every element before failing, so that all errors are reported.
        let read_one = |node| {
            read_and_parse_string(reader, key, node, |text| check(text).map(|()| text.to_owned()))
        };
        nodes.into_iter().map(read_one).collect::<Vec<_>>().into_iter().collect()
    }
}

/// Returns a reader for a duration from `min` to `max` inclusive.
pub(super) fn duration_reader(
    min: Duration,
    max: Duration,
) -> impl Fn(&mut ConfigFileReader<'_>, &str, &TomlNode<'_>) -> Option<Duration> {
    move |reader, key, node| {
        if let DeValue::Integer(number) = node.get_ref() {
            let no_unit = DurationError::NoUnit(number.to_string());
            let help = Some(no_unit.correction_hint());
            reader.report_wrong_type(key, node, "a duration with a unit", help);
            return None;
        }
        read_and_parse_string(reader, key, node, |text| {
            let value = duration::parse_duration(text).map_err(|error| {
                (format!("duration {text:?} {error}"), Some(error.correction_hint()))
            })?;
            let bound =
                |word, bound| (format!("{text:?} is too {word}"), Some(format!("at {bound}")));
            if value < min {
                return Err(bound(
                    "short",
                    format!("least \"{}\"", text::format_duration(min, DurationPrecision::Exact)),
                ));
            }
            if value > max {
                return Err(bound(
                    "long",
                    format!("most \"{}\"", text::format_duration(max, DurationPrecision::Exact)),
                ));
            }
            Ok(value)
        })
    }
}

/// Reads a setting whose value is one of a fixed set of keywords.
pub(super) fn read_keyword<T: KeywordSetting>(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
) -> Option<T> {
    read_one_of_keywords(reader, key, node, (T::NAME_IN_ERRORS, T::VARIANTS), T::keyword)
}

fn read_one_of_keywords<T: Copy>(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
    (description, all): (&str, &[T]),
    name: impl Fn(T) -> &'static str,
) -> Option<T> {
    read_and_parse_string(reader, key, node, |text| {
        let normalized = text.trim_ascii().to_ascii_lowercase().replace(['_', ' '], "-");
        let found = all.iter().copied().find(|known| name(*known) == normalized);
        found.ok_or_else(|| {
            let names = || all.iter().map(|known| name(*known));
            let known = suggest::format_alternatives(names());
            let help = match suggest::closest_spelling_match(text, names()) {
                Some(suggestion) => {
                    format!("did you mean \"{suggestion}\"? This version knows {known}")
                }
                None => format!("this version knows {known}"),
            };
            (format!("unknown {description} {text:?}"), Some(help))
        })
    })
}

/// Reads `packages.origins`: a keyword, an origin pattern, or a list of these.
pub(super) fn read_package_origins(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
) -> Option<AllowedOrigins> {
    let pattern = |text: &str| match OriginPattern::parse(text) {
        Ok(_) => Ok(()),
        Err(_) if AllowedOrigins::from_list_keyword(text).is_some() => Ok(()),
        Err(why) => {
            let help = "write a pattern such as \"o=Debian,n=${codename}-security\"".to_owned();
            Err((format!("{text:?} is not a valid origin pattern: {why}"), Some(help)))
        }
    };
    match node.get_ref() {
        DeValue::Array(_) => {
            return string_list_reader(pattern)(reader, key, node).map(AllowedOrigins::Patterns);
        }
        DeValue::String(text) if text.contains('=') => {
            let single = read_and_parse_string(reader, key, node, |text| {
                pattern(text).map(|()| text.to_owned())
            });
            return single.map(|single| AllowedOrigins::Patterns(vec![single]));
        }
        _ => {}
    }
    let all = AllowedOrigins::KEYWORDS.map(|(word, _)| word);
    let found = read_one_of_keywords(reader, key, node, ("origins keyword", &all), |word| word)?;
    AllowedOrigins::KEYWORDS
        .into_iter()
        .find_map(|(word, origins)| (word == found).then_some(origins))
}

/// Validates one entry of `packages.allow` or `packages.deny`: a package name that may contain `*`.
pub(super) fn validate_package_glob(text: &str) -> Result<(), ValueProblem> {
    let is_allowed =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"+-.*".contains(&byte);
    if !text.is_empty() && text.bytes().all(is_allowed) {
        return Ok(());
    }
    let help = "write the name of a package, such as \"linux-image-*\"".to_owned();
    Err((format!("{text:?} is not a valid package name"), Some(help)))
}

/// Validates one entry of `packages.never_restore`: a path below `/etc` that may contain `*`.
pub(super) fn validate_etc_glob(text: &str) -> Result<(), ValueProblem> {
    let below = text.strip_prefix("/etc/").map(|rest| rest.strip_suffix('/').unwrap_or(rest));
    if below.is_some_and(|rest| rest.split('/').all(|part| !matches!(part, "" | "." | ".."))) {
        return Ok(());
    }
    let help =
        "write a path such as \"/etc/pihole/*.db\"; a rollback leaves data elsewhere alone anyway";
    Err((format!("{text:?} is not a path below /etc"), Some(help.to_owned())))
}

/// Returns `packages.deny` plus a glob for each entry that looks like a regular expression
/// (`lab-.*` adds `lab-*`). unattended-upgrades uses regular expressions, and denying too much is
/// safer than installing an unwanted package. After a digit, the dot is taken as part of a version:
/// `python3.*` only adds `python3`.
pub(super) fn add_globs_for_denied_regexes(names: &[String]) -> Vec<String> {
    let regex_as_glob = |name: &String| {
        let (head, _) = name.split_once(".*")?;
        let is_version = head.ends_with(|letter: char| letter.is_ascii_digit());
        Some(if is_version { head.to_owned() } else { name.replace(".*", "*") })
    };
    names.iter().cloned().chain(names.iter().filter_map(regex_as_glob)).collect()
}

/// Returns a reader for an integer from `min` to `max` inclusive.
pub(super) fn integer_reader(
    min: u32,
    max: u32,
) -> impl Fn(&mut ConfigFileReader<'_>, &str, &TomlNode<'_>) -> Option<u32> {
    move |reader, key, node| {
        let DeValue::Integer(number) = node.get_ref() else {
            reader.report_wrong_type(key, node, "a number", None);
            return None;
        };
        let in_range = |number: &u32| (min..=max).contains(number);
        let read = u32::from_str_radix(number.as_str(), number.radix()).ok().filter(in_range);
        if read.is_none() {
            let problem = format!("{number} is out of range");
            reader.report_error(
                ConfigErrorKind::BadValue,
                key,
                node,
                problem,
                format!("use a number from {min} to {max}"),
            );
        }
        read
    }
}

pub(super) fn read_bool(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
) -> Option<bool> {
    let DeValue::Boolean(flag) = node.get_ref() else {
        reader.report_wrong_type(key, node, "true or false", None);
        return None;
    };
    Some(*flag)
}

/// Reads `canary.follow`, a group name. An empty string means unset.
#[expect(clippy::option_option, reason = "outer `None` means invalid, inner `None` unset")]
pub(super) fn read_canary_group(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
) -> Option<Option<String>> {
    read_and_parse_string(reader, key, node, |text| match text {
        "" => Ok(None),
        name => parse_group_name(name).map(Some),
    })
}

/// Reads `lock.group`: one name or a list of names. The result is sorted and has no duplicates.
pub(super) fn read_lock_groups(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
) -> Option<Vec<String>> {
    let parts: Vec<&TomlNode<'_>> = match node.get_ref() {
        DeValue::Array(array) => array.iter().collect(),
        _ => vec![node],
    };
    if parts.is_empty() || parts.len() > MAX_GROUPS_PER_NODE {
        let problem = format!("names {} groups", parts.len());
        let help = format!("name at least one and at most {MAX_GROUPS_PER_NODE}");
        reader.report_error(ConfigErrorKind::BadValue, key, node, problem, help);
        return None;
    }
    // Read every name before failing, so that all errors are reported.
    let read: Vec<_> = parts.into_iter().map(|part| read_group_name(reader, key, part)).collect();
    let mut groups = read.into_iter().collect::<Option<Vec<_>>>()?;
    groups.sort();
    groups.dedup();
    Some(groups)
}

fn read_group_name(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
) -> Option<String> {
    read_and_parse_string(reader, key, node, parse_group_name)
}

fn parse_group_name(text: &str) -> Result<String, ValueProblem> {
    if is_valid_lock_group_name(text) {
        return Ok(text.to_owned());
    }
    let help = "use only letters, digits, \".\" and \"-\"".to_owned();
    Err((format!("{text:?} is not a valid group name"), Some(help)))
}

pub(super) fn read_etcd_prefix(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
) -> Option<String> {
    read_and_parse_string(reader, key, node, |text| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        let segment = |segment: &str| !segment.is_empty() && segment.bytes().all(is_allowed);
        if text.strip_prefix('/').is_some_and(|rest| rest.split('/').all(segment)) {
            return Ok(text.to_owned());
        }
        let help = "use letters, digits, \".\", \"_\" and \"-\", with a leading \"/\" and no trailing \"/\", as in \"/lockkeeper/v1\"";
        Err((format!("{text:?} is not a valid prefix"), Some(help.to_owned())))
    })
}

/// Reads `channel.name`. An empty string means unset.
#[expect(clippy::option_option, reason = "outer `None` means invalid, inner `None` unset")]
pub(super) fn read_channel_name(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
) -> Option<Option<String>> {
    read_and_parse_string(reader, key, node, |text| match text {
        "" => Ok(None),
        name if is_path_and_url_safe_name(name) => Ok(Some(name.to_owned())),
        name => {
            let help = "write a name such as \"stable\"".to_owned();
            Err((format!("{name:?} is not a valid channel name"), Some(help)))
        }
    })
}

/// Reads `channel.omaha_app`. An empty string means unset.
pub(super) fn read_omaha_app_id(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
) -> Option<String> {
    read_and_parse_string(reader, key, node, |text| {
        if text.bytes().all(|byte| byte.is_ascii_graphic()) && text.len() <= 255 {
            return Ok(text.to_owned());
        }
        let help = "write the application's id, as the server shows it".to_owned();
        Err((format!("{text:?} is not a valid application id"), Some(help)))
    })
}

/// Reads the version range `channel.within`. An empty string allows all versions.
#[expect(clippy::option_option, reason = "outer `None` means invalid, inner `None` unset")]
pub(super) fn read_version_range(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
) -> Option<Option<VersionReq>> {
    read_and_parse_string(reader, key, node, |text| {
        if text.is_empty() {
            return Ok(None);
        }
        VersionReq::parse(text).map(Some).map_err(|error| {
            let help = "write a range in Cargo's syntax: \"<2027\", \"=2026.9.0\", \"~2026.9\"";
            (format!("{text:?} is not a valid version range: {error}"), Some(help.to_owned()))
        })
    })
}

/// Reads an absolute path. An empty string means unset.
#[expect(clippy::option_option, reason = "outer `None` means invalid, inner `None` unset")]
pub(super) fn read_optional_path(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
) -> Option<Option<PathBuf>> {
    read_and_parse_string(reader, key, node, |text| match Path::new(text) {
        _ if text.is_empty() => Ok(None),
        path if path.is_absolute() && !text.contains(char::is_control) => Ok(Some(path.into())),
        _ => {
            let help = "write a path that begins with \"/\", or \"\" for none".to_owned();
            Err((format!("{text:?} is not an absolute path"), Some(help)))
        }
    })
}

/// Reads `download.limit`. An empty string means unlimited.
#[expect(clippy::option_option, reason = "outer `None` means invalid, inner `None` unset")]
pub(super) fn read_download_rate_limit(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
) -> Option<Option<DownloadRate>> {
    read_and_parse_string(reader, key, node, |text| {
        if text.is_empty() {
            return Ok(None);
        }
        let help = "write a rate such as \"500kB/s\", \"2MiB/s\" or \"10Mbit/s\"".to_owned();
        DownloadRate::parse(text)
            .map(Some)
            .map_err(|error| (format!("{text:?} {error}"), Some(help)))
    })
}

/// Reads `etcd.user`. An empty string means unset.
#[expect(clippy::option_option, reason = "outer `None` means invalid, inner `None` unset")]
pub(super) fn read_etcd_user(
    reader: &mut ConfigFileReader<'_>,
    key: &str,
    node: &TomlNode<'_>,
) -> Option<Option<String>> {
    read_and_parse_string(reader, key, node, |text| {
        let is_invalid =
            |letter: char| letter.is_whitespace() || letter.is_control() || letter == ':';
        if text.contains(is_invalid) {
            let help =
                "write only the user name; the password belongs in etcd.password_file".to_owned();
            return Err((format!("{text:?} is not a valid etcd user name"), Some(help)));
        }
        Ok((!text.is_empty()).then(|| text.to_owned()))
    })
}

/// Validates a unit or container name that may contain `*`, as in `workloads.ignore`.
pub(super) fn validate_workload_glob(text: &str) -> Result<(), ValueProblem> {
    if !text.is_empty()
        && !text.contains(|letter: char| letter.is_whitespace() || letter.is_control())
    {
        return Ok(());
    }
    let help = "write the name of a unit or container, such as \"backup*.service\"".to_owned();
    Err((format!("{text:?} is not a valid name"), Some(help)))
}

/// Validates one entry of `verify.ignore`: the name of a fact, which may contain `*`.
pub(super) fn validate_health_fact_glob(text: &str) -> Result<(), ValueProblem> {
    const HEALTH_FACT_KINDS: [&str; 9] =
        ["port", "ssh", "route", "address", "dns", "network", "engine", "containers", "config"];
    let is_valid = |(kind, subject): (&str, &str)| match kind {
        "port" => subject.ends_with(['*', 'p']),
        _ => HEALTH_FACT_KINDS.contains(&kind) && !subject.is_empty(),
    };
    if text == "*" || text.split_once(' ').is_some_and(is_valid) {
        return Ok(());
    }
    let help =
        "write a name that `rebootctl workloads` lists, such as \"port 8080/tcp\" or \"ssh *\"";
    Err((format!("{text:?} is not the name of a check"), Some(help.to_owned())))
}

/// Validates one entry of `workloads.users`: a user name that may contain `*`.
pub(super) fn validate_user_name_glob(text: &str) -> Result<(), ValueProblem> {
    let is_invalid =
        |letter: char| letter.is_whitespace() || letter.is_control() || ":/,".contains(letter);
    let help = |text: &str| {
        Err((text.to_owned(), Some("write a user's name, such as \"alice\"".to_owned())))
    };
    if text.is_empty() || text.contains(is_invalid) {
        return help(&format!("{text:?} is not a valid user name"));
    }
    if text == "root" {
        return help("root must not be listed, because its containers are always managed");
    }
    Ok(())
}

/// Validates one entry of `containers.pull` or `containers.update`: an image reference that may
/// contain `*`.
pub(super) fn validate_container_image_glob(text: &str) -> Result<(), ValueProblem> {
    if validate_workload_glob(text).is_ok() {
        return Ok(());
    }
    let help = "write an image reference, such as \"registry.example.com/shop/*\"".to_owned();
    Err((format!("{text:?} is not a valid image name"), Some(help)))
}

/// Validates a full unit name that may contain `*`, as in `services.never` and
/// `services.by_reboot`.
pub(super) fn validate_systemd_unit_glob(text: &str) -> Result<(), ValueProblem> {
    validate_workload_glob(text)?;
    if text.contains(['.', '*']) {
        return Ok(());
    }
    let help = format!("add the unit type, as in \"{text}.service\"");
    Err((format!("{text:?} is not a full unit name"), Some(help)))
}

/// Validates one entry of `hooks.advisory`: `POINT/NAME`, which may contain `*`.
pub(super) fn validate_hook_glob(text: &str) -> Result<(), ValueProblem> {
    let invalid = |problem: String, help: String| Err((problem, Some(help)));
    let points = || HookPoint::ALL.into_iter().map(HookPoint::name).chain(["*"]);
    let Some((point, name)) = text.split_once('/') else {
        let help = "write POINT/NAME, such as \"pre-apply/10-pool\"".to_owned();
        return invalid(format!("{text:?} does not name a hook"), help);
    };
    if !points().any(|known| known == point) {
        let help = format!("expected one of {}", suggest::format_alternatives(points()));
        return invalid(format!("unknown hook point {point:?} in {text:?}"), help);
    }
    if name.is_empty() || name.contains(|c: char| !c.is_ascii_alphanumeric() && !"._-*".contains(c))
    {
        let help = "write the hook's file name after the \"/\"; \"*\" is a wildcard".to_owned();
        return invalid(format!("{text:?} does not name a hook"), help);
    }
    Ok(())
}

/// Validates one entry of `hooks.timeouts`: `POINT/NAME=DURATION`.
pub(super) fn validate_hook_timeout(text: &str) -> Result<(), ValueProblem> {
    const MAX_HOOK_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
    let help =
        || Some("write \"pre-apply/10-pool=20m\"; at least \"1s\", at most \"1d\"".to_owned());
    validate_hook_glob(text.split_once('=').map_or(text, |(name, _)| name))?;
    match parse_hook_timeout(text) {
        Some((_, limit)) if limit >= Duration::from_secs(1) && limit <= MAX_HOOK_TIMEOUT => Ok(()),
        Some(_) | None => Err((format!("{text:?} is not a valid hook timeout"), help())),
    }
}

/// Splits `POINT/NAME=DURATION` into the hook glob and its timeout.
pub(super) fn parse_hook_timeout(text: &str) -> Option<(String, Duration)> {
    let (name, limit) = text.split_once('=')?;
    Some((name.to_owned(), duration::parse_duration(limit.trim()).ok()?))
}
