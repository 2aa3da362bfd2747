//! Loads template resources in confd's format, for `rebootctl balancer`. Each resource describes a
//! file that is generated from a template and a set of keys.
//!
//! ```text
//! CONFDIR/conf.d/*.toml     one resource each, its table named `template`
//! CONFDIR/templates/SRC     the template that a resource names in `src`
//! ```

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use lockkeeper_template::keys::absolute_etcd_key;

/// An error in loading template resources.
#[derive(Debug, thiserror::Error)]
pub enum ConfdError {
    /// A file or directory in the confdir cannot be read.
    #[error("cannot read {path}")]
    Read { path: PathBuf, source: io::Error },
    /// A resource file is not valid TOML, or has missing or unknown keys.
    #[error("{path}: {source}")]
    Syntax { path: PathBuf, source: toml::de::Error },
    /// A resource file has an invalid value.
    #[error("{path}: {problem}")]
    Value { path: PathBuf, problem: String },
    /// The `conf.d` directory contains no resource files.
    #[error(
        "no template resources in {0}: add at least one *.toml file (see docs/load-balancers.md)"
    )]
    Empty(PathBuf),
}

/// A file that is generated from a template and kept up to date.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TemplateResource {
    /// The TOML file that defines this resource.
    pub file: PathBuf,
    /// The path of the template file.
    pub template: PathBuf,
    /// The path of the generated file.
    pub dest: PathBuf,
    /// The prefix that is prepended to each key.
    pub prefix: String,
    /// The keys that the template can read, each including all keys below it.
    pub keys: Vec<String>,
    /// Permissions of the generated file. Defaults to those of the existing file, or else 0644.
    pub mode: Option<u32>,
    /// Owner of the generated file. Defaults to the user who generates it.
    pub uid: Option<u32>,
    /// Group of the generated file.
    pub gid: Option<u32>,
    /// Template for a shell command that validates the newly generated file, `{{.src}}`.
    pub check_cmd: Option<String>,
    /// A shell command that makes the service reload the generated file.
    pub reload_cmd: Option<String>,
}

#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct TemplateResourceToml {
    template: ConfdTemplateSection,
}

#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct ConfdTemplateSection {
    src: PathBuf,
    dest: PathBuf,
    keys: Vec<String>,
    #[serde(default)]
    prefix: String,
    mode: Option<String>,
    uid: Option<u32>,
    gid: Option<u32>,
    check_cmd: Option<String>,
    reload_cmd: Option<String>,
}

/// Loads all resources in `confdir`, sorted by file name. Returns the valid resources and an error
/// for each invalid one. If `prefix` is given, it overrides each resource's own prefix.
///
/// # Errors
/// Fails if `conf.d` cannot be read or contains no resource files.
pub fn load_template_resources(
    confdir: &Path,
    prefix: Option<&str>,
) -> Result<(Vec<TemplateResource>, Vec<ConfdError>), ConfdError> {
    let dir = confdir.join("conf.d");
    let read_error = |source| ConfdError::Read { path: dir.clone(), source };
    let mut files = Vec::new();
    for entry in fs::read_dir(&dir).map_err(read_error)? {
        let path = entry.map_err(read_error)?.path();
        if path.extension().is_some_and(|extension| extension == "toml") {
            files.push(path);
        }
    }
    files.sort();
    let (mut resources, mut errors) = (Vec::new(), Vec::new());
    for file in files {
        match load_template_resource(confdir, prefix, &file) {
            Ok(resource) => resources.push(resource),
            Err(error) => errors.push(error),
        }
    }
    if resources.is_empty() && errors.is_empty() {
        return Err(ConfdError::Empty(dir));
    }
    Ok((resources, errors))
}

fn load_template_resource(
    confdir: &Path,
    prefix_override: Option<&str>,
    file: &Path,
) -> Result<TemplateResource, ConfdError> {
    let path = || file.to_owned();
    let text =
        fs::read_to_string(file).map_err(|source| ConfdError::Read { path: path(), source })?;
    let document: TemplateResourceToml =
        toml::from_str(&text).map_err(|source| ConfdError::Syntax { path: path(), source })?;
    let ConfdTemplateSection { src, dest, keys, prefix, mode, uid, gid, check_cmd, reload_cmd } =
        document.template;
    let invalid = |problem: &str| ConfdError::Value { path: path(), problem: problem.to_owned() };
    if !dest.is_absolute() || dest.file_name().is_none() {
        return Err(invalid("dest must be an absolute path to a file"));
    }
    let prefix = prefix_override.map_or(prefix, str::to_owned);
    if keys.is_empty() || keys.iter().any(|key| absolute_etcd_key(&prefix, key).is_empty()) {
        return Err(invalid("keys must list at least one key, and must not include the root key"));
    }
    let mode = mode.map(|mode| {
        parse_octal_file_mode(&mode)
            .ok_or_else(|| invalid("mode must be an octal string such as \"0644\""))
    });
    Ok(TemplateResource {
        file: path(),
        template: confdir.join("templates").join(src),
        dest,
        prefix,
        keys,
        mode: mode.transpose()?,
        uid,
        gid,
        check_cmd: check_cmd.filter(|command| !command.is_empty()),
        reload_cmd: reload_cmd.filter(|command| !command.is_empty()),
    })
}

/// Parses an octal file mode. The leading 0 is required.
fn parse_octal_file_mode(text: &str) -> Option<u32> {
    let digits = text.strip_prefix('0').filter(|rest| !rest.starts_with('+'))?;
    u32::from_str_radix(digits, 8).ok().filter(|mode| *mode <= 0o777)
}
