//! Parses configuration values that are names, or globs for names: of packages, units, hooks and
//! the like.

use std::time::Duration;

use lockkeeper_core::{
    cycle::hook::HookPoint,
    lock::semaphore::{MAX_GROUPS_PER_NODE, is_valid_lock_group_name},
    packages::origin::{AllowedOrigins, OriginPattern},
};
use lockkeeper_releases::document::is_path_and_url_safe_name;
use semver::VersionReq;

use super::{
    duration::parse_duration,
    rate::DownloadRate,
    reader::ValueProblem,
    suggest,
    value::{DAY, SECOND, ValueType, accept_if, invalid, parse_keyword},
};

pub(crate) const GROUP_NAME_HINT: &str = "use only letters, digits, \".\" and \"-\"";

pub(crate) fn has_blank(text: &str) -> bool {
    text.contains(|letter: char| letter.is_whitespace() || letter.is_control())
}

/// Returns whether `text` begins with `/`, and has no component that is empty, `.` or `..`.
pub(crate) fn is_normalized_absolute_path(text: &str) -> bool {
    let is_normal = |part| !matches!(part, "" | "." | "..");
    text.strip_prefix('/').is_some_and(|rest| rest.split('/').all(is_normal))
}

/// Returns whether `text` is not empty, and has only ASCII letters, digits and `others`.
pub(crate) fn is_word(text: &str, others: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || others.contains(c))
}

/// A keyword, an origin pattern, or a list of these.
pub(crate) fn package_origins() -> ValueType<AllowedOrigins> {
    let pattern = |text: &str| match OriginPattern::parse(text) {
        Err(why) if AllowedOrigins::from_list_keyword(text).is_none() => {
            let help = "write a pattern such as \"o=Debian,n=${codename}-security\"";
            Err(invalid(text, &format!("is not a valid origin pattern: {why}"), help))
        }
        _ => Ok(text.to_owned()),
    };
    let keywords = suggest::format_alternatives(AllowedOrigins::KEYWORDS.map(|(word, _)| word));
    ValueType::new(&format!("{keywords}, or a list of patterns"), move |input| {
        if input.toml().is_array() || input.toml().as_str().is_some_and(|text| text.contains('=')) {
            return input.parse_each(pattern).map(AllowedOrigins::Patterns);
        }
        input.parse(|text| parse_keyword(text, "origins keyword", &AllowedOrigins::KEYWORDS))
    })
}

pub(crate) fn package_glob(text: &str) -> Result<String, ValueProblem> {
    let is_valid = is_word(text, "+-.*") && !text.contains(char::is_uppercase);
    let help = "write the name of a package, such as \"linux-image-*\"";
    accept_if(is_valid, text, "is not a valid package name", help)
}

/// Parses a path below `/etc` that may contain `*`, and end in `/`.
pub(crate) fn etc_glob(text: &str) -> Result<String, ValueProblem> {
    let path = text.strip_suffix('/').unwrap_or(text);
    let is_valid = path.starts_with("/etc/") && is_normalized_absolute_path(path);
    let help =
        "write a path such as \"/etc/pihole/*.db\"; a rollback leaves data elsewhere alone anyway";
    accept_if(is_valid, text, "is not a path below /etc", help)
}

/// One name or a list of names. The result is sorted and has no duplicates.
pub(crate) fn lock_groups() -> ValueType<Vec<String>> {
    let most = MAX_GROUPS_PER_NODE;
    let accepts = format!("letters, digits, `.` and `-`; or a list of at most {most} such names");
    ValueType::new(&accepts, move |input| {
        let count = input.elements().len();
        if !(1..=most).contains(&count) {
            let help = format!("name at least one and at most {most}");
            return input.bad_value(&format!("names {count} groups"), &help);
        }
        let mut groups = input.parse_each(group_name)?;
        groups.sort();
        groups.dedup();
        Some(groups)
    })
}

pub(crate) fn group_name(text: &str) -> Result<String, ValueProblem> {
    accept_if(is_valid_lock_group_name(text), text, "is not a valid group name", GROUP_NAME_HINT)
}

pub(crate) fn etcd_prefix(text: &str) -> Result<String, ValueProblem> {
    let is_valid =
        text.strip_prefix('/').is_some_and(|rest| rest.split('/').all(|part| is_word(part, "._-")));
    let help = "use letters, digits, \".\", \"_\" and \"-\", with a leading \"/\" and no trailing \"/\", as in \"/lockkeeper/v1\"";
    accept_if(is_valid, text, "is not a valid prefix", help)
}

pub(crate) fn etcd_user(text: &str) -> Result<String, ValueProblem> {
    let help = "write only the user name; the password belongs in etcd.password_file";
    accept_if(!has_blank(text) && !text.contains(':'), text, "is not a valid etcd user name", help)
}

pub(crate) fn channel_name(text: &str) -> Result<String, ValueProblem> {
    let help = "write a name such as \"stable\"";
    accept_if(is_path_and_url_safe_name(text), text, "is not a valid channel name", help)
}

pub(crate) fn omaha_app_id(text: &str) -> Result<String, ValueProblem> {
    let is_valid = text.bytes().all(|byte| byte.is_ascii_graphic()) && text.len() <= 255;
    let help = "write the application's id, as the server shows it";
    accept_if(is_valid, text, "is not a valid application id", help)
}

pub(crate) fn version_range(text: &str) -> Result<VersionReq, ValueProblem> {
    let help = "write a range in Cargo's syntax: \"<2027\", \"=2026.9.0\", \"~2026.9\"";
    VersionReq::parse(text)
        .map_err(|error| invalid(text, &format!("is not a valid version range: {error}"), help))
}

pub(crate) fn download_rate(text: &str) -> Result<DownloadRate, ValueProblem> {
    let help = "write a rate such as \"500kB/s\", \"2MiB/s\" or \"10Mbit/s\"";
    DownloadRate::parse(text).map_err(|error| invalid(text, &error.to_string(), help))
}

/// Parses the name of a unit or container.
pub(crate) fn workload_glob(text: &str) -> Result<String, ValueProblem> {
    let help = "write the name of a unit or container, such as \"backup*.service\"";
    accept_if(!text.is_empty() && !has_blank(text), text, "is not a valid name", help)
}

/// Parses a unit's name with its type.
pub(crate) fn unit_glob(text: &str) -> Result<String, ValueProblem> {
    workload_glob(text)?;
    let help = format!("add the unit type, as in \"{text}.service\"");
    accept_if(text.contains(['.', '*']), text, "is not a full unit name", &help)
}

pub(crate) fn image_glob(text: &str) -> Result<String, ValueProblem> {
    let help = "write an image reference, such as \"registry.example.com/shop/*\"";
    accept_if(workload_glob(text).is_ok(), text, "is not a valid image name", help)
}

pub(crate) fn health_fact_glob(text: &str) -> Result<String, ValueProblem> {
    const HEALTH_FACT_KINDS: [&str; 13] = [
        "port",
        "socket",
        "http",
        "ssh",
        "route",
        "address",
        "dns",
        "network",
        "engine",
        "containers",
        "config",
        "program",
        "firewall",
    ];
    let is_fact = |(kind, subject): (&str, &str)| match kind {
        "port" => subject.ends_with(['*', 'p']),
        _ => HEALTH_FACT_KINDS.contains(&kind) && !subject.is_empty(),
    };
    let is_valid = text == "*" || text.split_once(' ').is_some_and(is_fact);
    let help =
        "write a name that `rebootctl workloads` lists, such as \"port 8080/tcp\" or \"ssh *\"";
    accept_if(is_valid, text, "is not the name of a check", help)
}

pub(crate) fn user_glob(text: &str) -> Result<String, ValueProblem> {
    let help = "write a user's name, such as \"alice\"";
    if text == "root" {
        let problem = "root must not be listed, because its containers are always managed";
        return Err((problem.to_owned(), Some(help.to_owned())));
    }
    let is_valid = !text.is_empty() && !has_blank(text) && !text.contains([':', '/', ',']);
    accept_if(is_valid, text, "is not a valid user name", help)
}

/// Parses `POINT/NAME`.
pub(crate) fn hook_glob(text: &str) -> Result<String, ValueProblem> {
    let points = || HookPoint::ALL.into_iter().map(HookPoint::name).chain(["*"]);
    let Some((point, name)) = text.split_once('/') else {
        let help = "write POINT/NAME, such as \"pre-apply/10-pool\"";
        return Err(invalid(text, "does not name a hook", help));
    };
    if !points().any(|known| known == point) {
        let help = format!("expected one of {}", suggest::format_alternatives(points()));
        return Err((format!("unknown hook point {point:?} in {text:?}"), Some(help)));
    }
    let help = "write the hook's file name after the \"/\"; \"*\" is a wildcard";
    accept_if(is_word(name, "._-*"), text, "does not name a hook", help)
}

/// Parses `POINT/NAME=DURATION`, and keeps it as written.
pub(crate) fn hook_timeout(text: &str) -> Result<String, ValueProblem> {
    hook_glob(text.split_once('=').map_or(text, |(name, _)| name))?;
    let is_valid =
        split_hook_timeout(text).is_some_and(|(_, limit)| (SECOND..=DAY).contains(&limit));
    let help = "write \"pre-apply/10-pool=20m\"; at least \"1s\", at most \"1d\"";
    accept_if(is_valid, text, "is not a valid hook timeout", help)
}

/// Splits `POINT/NAME=DURATION` into the hook glob and its timeout.
pub(crate) fn split_hook_timeout(text: &str) -> Option<(&str, Duration)> {
    let (name, limit) = text.split_once('=')?;
    Some((name, parse_duration(limit.trim()).ok()?))
}
