//! The timer's settings in a channel directory, and the administrator's lists of packages.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use lockkeeper_releases::routine_report::ROUTINE_SETTINGS_FILE;
use lockkeeper_routine::{
    followers::{System, is_plain_name},
    promotion::SoakTimes,
};
use serde::{Deserialize, Deserializer, de::Error as _};

use crate::{
    channel::args::{DEFAULT_SECURITY_SOAK, DEFAULT_SOAK},
    error::CliError,
    values::parse_duration_arg,
};

const DEFAULT_KEEP: usize = 6;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RoutineSettings {
    pub publish: String,
    pub channels: Vec<String>,
    #[serde(default, deserialize_with = "duration")]
    soak: Option<Duration>,
    #[serde(default, deserialize_with = "duration")]
    security_soak: Option<Duration>,
    keep: Option<usize>,
}

fn duration<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Duration>, D::Error> {
    parse_duration_arg(&String::deserialize(from)?).map(Some).map_err(D::Error::custom)
}

impl RoutineSettings {
    pub(super) fn read(dir: &Path) -> Result<Self, CliError> {
        let path = dir.join(ROUTINE_SETTINGS_FILE);
        let failed = |why: String| CliError::Failed(format!("{}: {why}", path.display()));
        let text = fs::read_to_string(&path).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => failed(
                "not found; `rebootctl channel init --publish TARGET` writes it for a new \
                 channel, and docs/publishing.md shows it for one that exists"
                    .to_owned(),
            ),
            _ => failed(error.to_string()),
        })?;
        let settings: Self = toml::from_str(&text).map_err(|error| {
            let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
            failed(format!("line {}: {}", before.matches('\n').count() + 1, error.message()))
        })?;
        let channels = &settings.channels;
        if channels.is_empty()
            || (1..channels.len()).any(|at| channels[..at].contains(&channels[at]))
        {
            return Err(failed(
                "`channels` must name at least one channel, and each once".to_owned(),
            ));
        }
        Ok(settings)
    }

    pub(super) fn render(
        publish: &str,
        channels: &[String],
        (soak, security_soak): (&str, &str),
    ) -> String {
        let [publish, soak, security_soak] = [publish, soak, security_soak].map(toml::Value::from);
        let channels = toml::Value::from(channels.to_vec());
        format!(
            "# The settings of `rebootctl channel run`. See docs/publishing.md.\n\
             publish = {publish}\n\
             # In the order in which they get a release.\n\
             channels = {channels}\n\
             # How long a machine must be healthy with a release before the next channel gets it.\n\
             soak = {soak}\n\
             security_soak = {security_soak}\n\
             # How many good releases each channel keeps, for recalls.\n\
             keep = {DEFAULT_KEEP}\n"
        )
    }

    pub(super) fn soak(&self) -> SoakTimes {
        let or = |set: Option<Duration>, default| {
            set.or_else(|| parse_duration_arg(default).ok()).unwrap_or_default()
        };
        SoakTimes {
            ordinary: or(self.soak, DEFAULT_SOAK),
            security: or(self.security_soak, DEFAULT_SECURITY_SOAK),
        }
    }

    pub(super) fn keep(&self) -> usize {
        self.keep.unwrap_or(DEFAULT_KEEP)
    }
}

/// The packages in one file of `lists`, each with its architecture.
pub(super) type PackageList = (System, Vec<(String, String)>);

/// Reads `lists/DISTRIBUTION-CODENAME-ARCH.list`. The first word of each line is a package, so the output of
/// `dpkg-query -W` will do.
pub(super) fn read_package_lists(dir: &Path) -> Result<Vec<PackageList>, CliError> {
    let files =
        fs::read_dir(dir.join("lists")).into_iter().flatten().flatten().map(|entry| entry.path());
    let read = |path: PathBuf| {
        let failed = |why: &str| CliError::Failed(format!("{}: {why}", path.display()));
        let name = path.file_stem().unwrap_or_default().to_string_lossy();
        let system = match name.rsplitn(3, '-').collect::<Vec<_>>()[..] {
            [arch, codename, distribution] => System::new(distribution, codename, arch),
            _ => None,
        };
        let system = system.ok_or_else(|| failed("name it like debian-bookworm-amd64.list"))?;
        let bytes = fs::read(&path).map_err(|error| failed(&error.to_string()))?;
        let text = String::from_utf8(bytes).map_err(|_| failed("save it as UTF-8"))?;
        let words = text
            .trim_start_matches('\u{feff}')
            .lines()
            .filter_map(|line| line.split('#').next()?.split_whitespace().next());
        let packages =
            words.map(|word| match word.split_once(':').unwrap_or((word, &system.arch)) {
                (name, arch) if is_plain_name(name) && is_plain_name(arch) => {
                    Ok((name.to_owned(), arch.to_owned()))
                }
                _ => Err(failed(&format!("{word:?} is not the name of a package"))),
            });
        let packages = packages.collect::<Result<_, _>>()?;
        Ok((system, packages))
    };
    let is_list =
        |path: &PathBuf| path.extension().is_some_and(|end| end == "list" || end == "txt");
    files.filter(is_list).map(read).collect()
}
