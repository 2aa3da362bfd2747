//! Turns the options that `init` and `join` share into the files to write. Changes nothing.

use std::{
    fs,
    path::{Path, PathBuf},
};

use lockkeeper_boot::passphrase::find_volume_with_passphrase;
use lockkeeper_config::{
    LoadedConfig, ValueOrigin,
    settings::{AfterRollback, Strategy},
    shared::{DEFAULT_WINDOWS, INIT_DROP_IN},
};
use lockkeeper_fleet::messages::mail::is_well_formed_mail_address;
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_migrate::unattended::{UnattendedConfigTranslation, UnmigratedOption};
use url::Url;

use super::{
    args::SetupOptions,
    channel::channel_settings,
    drop_in::{CHOSEN_MARK, DropIn, Setting},
    files::{PlannedFile, Readers},
    left::left_drop_in_path,
    window::WindowChoice,
};
use crate::{error::CliError, neighbours};

const WEBHOOK_URL_FILE: &str = "/etc/lockkeeper/webhook";

/// A machine before its setup.
pub(super) struct Machine<'a> {
    pub(super) config: LoadedConfig,
    /// The settings of unattended-upgrades, if that installs updates here.
    pub(super) unattended: Option<UnattendedConfigTranslation>,
    /// An encrypted volume for which the boot may wait.
    pub(super) passphrase: Option<String>,
    pub(super) has_snap_services: bool,
    /// The images that Podman's own timer updates.
    pub(super) podman_images: Vec<String>,
    has_left: bool,
    drop_in: DropIn<'a>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SetupCommand {
    Init,
    Join,
}

/// The validated changes of a setup.
pub(super) struct SetupPlan {
    /// In the order of writing: a drop-in follows the files that it names.
    pub(super) files: Vec<PlannedFile>,
    /// Removed after those are written.
    pub(super) obsolete: Vec<PathBuf>,
    pub(super) config: LoadedConfig,
    pub(super) replaces_unattended: bool,
    pub(super) replaces_podman_timer: bool,
    /// The options of unattended-upgrades that were not carried over.
    pub(super) left: Vec<UnmigratedOption>,
    pub(super) warnings: Vec<String>,
}

impl<'a> Machine<'a> {
    pub(super) fn read(
        root: &'a Path,
        unattended: Option<UnattendedConfigTranslation>,
    ) -> Result<Self, CliError> {
        let config = lockkeeper_config::load_config(root)?;
        let passphrase =
            find_volume_with_passphrase(&SystemPathLayout::for_root_dir(root, root, root));
        Ok(Self {
            config,
            unattended,
            passphrase,
            has_snap_services: neighbours::has_snap_services(root),
            podman_images: Vec::new(),
            has_left: left_drop_in_path(root).exists(),
            drop_in: DropIn::read(root, INIT_DROP_IN)?,
        })
    }

    /// Only a first setup applies defaults: later, they would change a machine that works.
    pub(super) fn is_first_setup(&self) -> bool {
        self.config.settings.strategy == Strategy::Off && !self.drop_in.exists() && !self.has_left
    }

    pub(super) fn plan(
        &self,
        options: &SetupOptions,
        command: SetupCommand,
    ) -> Result<SetupPlan, CliError> {
        if let Some(text) = options.mail.iter().find(|text| !is_well_formed_mail_address(text)) {
            return Err(CliError::Config(format!(
                "{text:?} is not a mail address: write one in ASCII, such as \"root\" or \"ops@example.com\""
            )));
        }
        let mut settings = Vec::new();
        // If the drop-in has a strategy and yet "off" is in effect, an administrator has paused updates.
        if command == SetupCommand::Init
            && self.config.settings.strategy == Strategy::Off
            && !self.drop_in.has_key("strategy")
        {
            if ["etcd.endpoints", "fleet_lock.url"].iter().any(|key| self.is_decided(key, &[])) {
                let why = "this machine has the address of a fleet's lock, and would reboot without it: use \
                    `rebootctl join`, or set the strategy first";
                return Err(CliError::failed(why));
            }
            settings.push(Setting::new("strategy", Strategy::Reboot.name()));
        }
        settings.extend(requested_settings(options));
        settings.extend(channel_settings(options, &self.config.settings)?);
        let wants_to_replace = options.replace_unattended_upgrades
            || (self.is_first_setup() && !options.keep_unattended_upgrades);
        let replaced = self.unattended.clone().filter(|_| wants_to_replace);
        let replaces_unattended = replaced.is_some();
        let mut left = Vec::new();
        if let Some(mut translation) = replaced {
            let carried_over = self.carry_over_settings(&mut translation, &settings)?;
            settings.extend(carried_over);
            left = translation.unmigrated;
        }
        let replaces_podman_timer =
            options.replace_podman_auto_update && !self.podman_images.is_empty();
        if replaces_podman_timer {
            let mut images = self.config.settings.containers.update.clone();
            images.extend(
                self.podman_images
                    .iter()
                    .filter(|image| !images.contains(image))
                    .cloned()
                    .collect::<Vec<_>>(),
            );
            settings.extend([
                Setting::new("containers.update", images),
                Setting::new("containers.start_cycle", true),
            ]);
        }
        let is_first = self.is_first_setup();
        // A machine that has rebooted by itself so far gets its passphrase from somewhere.
        let may_wait_at_boot = self.passphrase.is_some() && !replaces_unattended;
        let is_new_to_fleets = command == SetupCommand::Join && !self.config.settings.is_in_fleet();
        for (applies, default) in [
            (is_first && may_wait_at_boot, Setting::new("reboot.when", "manual")),
            (is_first, Setting { key: "window".to_owned(), toml: DEFAULT_WINDOWS[0].to_owned() }),
            (is_first, Setting::new("packages.after_rollback", AfterRollback::Continue.name())),
            (is_first || is_new_to_fleets, Setting::new("fleet.keep_majority", true)),
        ] {
            if applies && !self.is_decided(&default.key, &settings) {
                settings.push(default);
            }
        }
        let webhook = options.webhook.as_deref().map(webhook_url_file).transpose()?;
        let (drop_in, config) = self.drop_in.with_settings(&settings)?;
        if (replaces_unattended || replaces_podman_timer)
            && command == SetupCommand::Init
            && config.settings.strategy == Strategy::Off
        {
            let why = "strategy is \"off\", so nothing would install updates in the place of the other updater";
            return Err(CliError::failed(why));
        }
        let files = webhook.into_iter().chain(drop_in).collect();
        Ok(SetupPlan {
            files,
            obsolete: Vec::new(),
            config,
            replaces_unattended,
            replaces_podman_timer,
            left,
            warnings: Vec::new(),
        })
    }

    /// Returns whether `key` is among `settings`, or an administrator has set it in a file.
    fn is_decided(&self, key: &str, settings: &[Setting]) -> bool {
        let origin = self.config.origin_of_key(key);
        let origin = origin.or_else(|| self.config.origin_of_key(&format!("{key}[0].start")));
        let place = origin.and_then(ValueOrigin::location);
        place.is_some_and(|place| !place.file.ends_with("usr/lib/lockkeeper/lockkeeper.toml"))
            || settings.iter().any(|setting| setting.key == key)
    }

    /// Returns the settings of unattended-upgrades for the keys that are not decided yet. Fails if
    /// lockkeeper would lose one of its restrictions.
    fn carry_over_settings(
        &self,
        translation: &mut UnattendedConfigTranslation,
        requested: &[Setting],
    ) -> Result<Vec<Setting>, CliError> {
        translation.settings.retain(|setting| setting.key != "strategy");
        translation.defer_to_existing_settings(|key| {
            self.is_decided(key, requested).then(|| "an option or a file".to_owned())
        });
        if let Some(blocker) = translation.blockers().next() {
            return Err(CliError::Failed(format!(
                "cannot replace unattended-upgrades: {}: {}; configure that first, or use \
                    --keep-unattended-upgrades",
                blocker.option, blocker.why
            )));
        }
        let (windows, keys): (Vec<_>, Vec<_>) =
            translation.settings.drain(..).partition(|setting| setting.key == "window");
        let tables: Vec<String> = windows
            .iter()
            .map(|window| format!("{{ {} }}", window.value.trim_end().replace('\n', ", ")))
            .collect();
        let windows = (!tables.is_empty()).then(|| Setting {
            key: "window".to_owned(),
            toml: format!("[{}]", tables.join(", ")),
        });
        Ok(keys
            .into_iter()
            .map(|setting| Setting { key: setting.key, toml: setting.value })
            .chain(windows)
            .collect())
    }
}

fn requested_settings(options: &SetupOptions) -> impl Iterator<Item = Setting> {
    let SetupOptions { window, reboot, snaps, updates, mail, webhook, webhook_format, .. } =
        options;
    let addresses = Vec::from_iter(mail.iter().filter(|address| *address != "none").cloned());
    let settings = [
        window.as_ref().map(window_setting),
        reboot.as_deref().map(|when| Setting::new("reboot.when", when)),
        snaps.as_deref().map(|by| Setting::new("snaps.update", by == "lockkeeper")),
        updates.as_deref().map(|updates| Setting::new("packages.origins", updates)),
        (!mail.is_empty()).then(|| Setting::new("notify.mail_to", addresses)),
        webhook.is_some().then(|| Setting::new("notify.webhook_url_file", WEBHOOK_URL_FILE)),
        webhook_format.as_deref().map(|format| Setting::new("notify.webhook_format", format)),
    ];
    settings.into_iter().flatten()
}

fn window_setting(window: &WindowChoice) -> Setting {
    let mark = if DEFAULT_WINDOWS.contains(&&*window.toml) { CHOSEN_MARK } else { "" };
    Setting { key: "window".to_owned(), toml: format!("{}{mark}", window.toml) }
}

/// The URL is a secret, so no error quotes it.
fn webhook_url_file(url_or_path: &str) -> Result<PlannedFile, CliError> {
    let text = if url_or_path.starts_with('/') {
        let failed = |error| CliError::Failed(format!("cannot read the webhook's file: {error}"));
        fs::read_to_string(url_or_path).map_err(failed)?
    } else {
        url_or_path.to_owned()
    };
    let url = text.trim();
    let is_http = Url::parse(url).is_ok_and(|url| ["http", "https"].contains(&url.scheme()));
    if !is_http || url.contains(char::is_whitespace) {
        return Err(CliError::failed("the webhook is not one HTTP or HTTPS URL"));
    }
    let content = format!("{url}\n").into_bytes();
    Ok(PlannedFile { path: WEBHOOK_URL_FILE.into(), content, readers: Readers::Agent })
}

#[cfg(test)]
pub(super) mod testing {
    use lockkeeper_migrate::unattended::{AptOptions, UpgradeTimer, translate_unattended_options};

    use super::*;

    /// Creates a root directory with these files below `/etc/lockkeeper`.
    pub(in crate::setup) fn root_with(files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("etc/lockkeeper");
        fs::create_dir_all(dir.join("conf.d")).unwrap();
        for (name, text) in files {
            fs::write(dir.join(name), text).unwrap();
        }
        root
    }

    /// Translates an unattended-upgrades that takes one origin and has this further option.
    pub(in crate::setup) fn unattended_with(
        option: &str,
        value: &str,
    ) -> UnattendedConfigTranslation {
        let options: AptOptions = [("Origins-Pattern::", "o=Vendor"), (option, value)]
            .into_iter()
            .map(|(name, value)| (format!("Unattended-Upgrade::{name}"), value.to_owned()))
            .collect();
        translate_unattended_options(&options, &UpgradeTimer::default())
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::{
        testing::{root_with, unattended_with},
        *,
    };
    use crate::setup::summary::{describe_updates, describe_windows};

    const MAIN: &str = "lockkeeper.toml";
    const OURS: &str = "conf.d/10-init.toml";
    const LATER: &str = "conf.d/50-mine.toml";

    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        options: SetupOptions,
    }

    /// Runs the plan of `init`, checks that a second one is empty, and describes the result.
    fn init(
        files: &[(&str, &str)],
        unattended: Option<UnattendedConfigTranslation>,
        flags: &[&str],
    ) -> String {
        let root = root_with(files);
        let options = match Flags::try_parse_from(["init"].iter().chain(flags)) {
            Ok(parsed) => parsed.options,
            Err(error) => return error.to_string(),
        };
        let plan =
            |other| Machine::read(root.path(), other).unwrap().plan(&options, SetupCommand::Init);
        let SetupPlan { files, config, replaces_unattended, .. } = match plan(unattended) {
            Ok(first) => first,
            Err(error) => return error.to_string(),
        };
        for file in files {
            fs::write(file.path, file.content).unwrap();
        }
        assert!(plan(None).unwrap().files.is_empty(), "{flags:?}");
        let (windows, updates) = (describe_windows(&config), describe_updates(&config));
        let replaced = if replaces_unattended { "; replaced" } else { "" };
        format!("{}; {windows}; {updates}{replaced}.", config.settings.strategy.name())
    }

    #[test]
    fn the_window_flag_is_validated_by_the_configuration() {
        for (flag, expected) in [
            ("sun 03:00-05:00", "; sun 03:00-05:00;"),
            (" 22:00 - 4am ", "; daily 22:00-04:00;"),
            ("sat, sun 00:00\u{2013}06:00", "; sat,sun 00:00-06:00;"),
            ("mon-tue 01:00-24:00", "; mon,tue 01:00-00:00;"),
            ("2nd tue 02:00-03:00", "; 2nd tue 02:00-03:00;"),
            ("Any", "; any;"),
            ("mon-fri", "write a window such as"),
            ("sun 03:00", "write a window such as"),
            ("son\" 03:00-05:00", "is not a day of the week"),
            ("25:00-05:00", "is not a clock time"),
            ("03:00-03:05", "is not longer than"),
        ] {
            let found = init(&[], None, &["--window", flag]);
            assert!(found.contains(expected), "{flag}: {found}");
        }
    }

    #[test]
    fn a_malformed_mail_address_is_refused_only_as_an_option() {
        let is_accepted = |text: &str| init(&[], None, &["--mail", text]).starts_with("reboot;");
        for text in ["root", "ops@example.com", "The Ops <ops@example.com>", "root (Ops)"] {
            assert!(is_accepted(text), "{text}");
        }
        for text in ["ops@", "@example.com", "ops example.com", "a@b@example.com", "Ops <>"] {
            assert!(!is_accepted(text), "{text}");
        }
        assert!(init(&[(MAIN, "notify.mail_to = [\"ops@\"]")], None, &[]).starts_with("reboot;"));
    }

    #[test]
    fn defaults_never_replace_what_an_administrator_has_chosen() {
        for (file, text, expected) in [
            (MAIN, "strategy = \"off\"", "reboot; daily 03:00-05:00; distribution."),
            (MAIN, "strategy = \"etcd-lock\"", "etcd-lock; any; distribution."),
            (MAIN, "etcd.endpoints = [\"http://192.0.2.1:2379\"]", "would reboot without it"),
            (MAIN, "window = []", "reboot; any; distribution."),
            (MAIN, "[[window]]\nstart = \"01:00\"\nlength = \"1h\"", "reboot; daily 01:00 for 1h;"),
            (OURS, "strategy = \"off\"", "off; any; distribution."),
            (OURS, "packages.origins = \"all\"", "reboot; any; all."),
            (LATER, "strategy = \"off\"", "50-mine.toml:1:"),
        ] {
            let found = init(&[(file, text)], None, &[]);
            assert!(found.contains(expected), "{text}: {found}");
        }
    }

    #[test]
    fn an_option_that_would_have_no_effect_is_refused() {
        let later = [(LATER, "packages.origins = \"all\"")];
        assert!(init(&later, None, &["--updates", "all"]).ends_with("; all."));
        assert!(init(&later, None, &["--updates", "security"]).contains("which overrides"));
        let error = init(&[], None, &["--webhook", "example.com/secret"]);
        assert!(error.contains("not one HTTP") && !error.contains("secret"), "{error}");
    }

    #[test]
    fn unattended_upgrades_is_replaced_only_with_its_restrictions() {
        let at_one = || Some(unattended_with("Automatic-Reboot-Time", "01:00"));
        let unknown = || Some(unattended_with("Package-Blacklist::", "(?!linux)"));
        let (keep, replace) = (["--keep-unattended-upgrades"], ["--replace-unattended-upgrades"]);
        let (working, paused) = ([(OURS, "strategy = \"reboot\"")], [(OURS, "strategy = \"off\"")]);
        for (found, expected) in [
            (init(&[], at_one(), &[]), "reboot; daily 03:00-05:00; from Vendor; replaced."),
            (
                init(&[], at_one(), &["--window=any", "--updates=all"]),
                "reboot; any; all; replaced.",
            ),
            (init(&working, at_one(), &[]), "reboot; any; distribution."),
            (init(&working, at_one(), &replace), "; from Vendor; replaced."),
            (init(&paused, at_one(), &replace), "nothing would install updates"),
            (init(&[], unknown(), &[]), "cannot replace unattended-upgrades"),
            (init(&[], unknown(), &keep), "reboot; daily 03:00-05:00; distribution."),
            (init(&[(MAIN, "packages.deny = [\"a\"]")], unknown(), &[]), "; replaced."),
        ] {
            assert!(found.contains(expected), "{found}, not {expected}");
        }
    }
}
