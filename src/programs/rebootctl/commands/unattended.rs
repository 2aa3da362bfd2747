//! `rebootctl migrate unattended-upgrades`: writes the equivalent lockkeeper drop-in, and
//! optionally disables unattended-upgrades. `lockkeeper_migrate::unattended` translates the
//! options.

use std::{
    fmt::Write as _,
    fs, io,
    path::{Path, PathBuf},
};

use lockkeeper_config::{self as config, LoadedConfig, settings::Strategy};
use lockkeeper_core::error::format_error_chain;
use lockkeeper_doctor::UnattendedUpgradesActivity;
use lockkeeper_migrate::unattended::{
    AptOptions, EARLIER_DROP_IN_HEADER, UnattendedConfigTranslation, UnmigratedOption,
    translate_unattended_options,
};
use serde::Serialize;

use crate::{
    args::UnattendedMigrationArgs, error::CliError, migrate::unattended, output::OutputFormat,
};

/// File name of the generated drop-in. The administrator's drop-ins with higher numbers override
/// it.
const MIGRATED_CONFIG_FILE_NAME: &str = "20-unattended-upgrades.toml";

/// The result of the migration. `--json` prints it, and the text output is formatted from it.
#[allow(clippy::struct_excessive_bools, reason = "each is a field of the JSON document")]
#[derive(Debug, Default, Serialize)]
struct UnattendedMigrationOutput {
    schema: u32,
    dry_run: bool,
    changed: bool,
    /// The drop-in that is written, or would be in a dry run. `None` if nothing can be written.
    drop_in: Option<MigratedConfigFile>,
    /// The options of unattended-upgrades that were not migrated.
    left: Vec<UnmigratedOption>,
    /// The file that disables unattended-upgrades, if `--switch-over` was given and is possible.
    switched_over: Option<PathBuf>,
    /// Why unattended-upgrades was not disabled although `--switch-over` was given.
    not_switched_over: Option<String>,
    /// Whether unattended-upgrades will still run after the migration.
    still_on: bool,
    /// Whether lockkeeper's strategy is "off", so that it installs nothing.
    #[serde(skip)]
    is_strategy_off: bool,
}

#[derive(Debug, Serialize)]
struct MigratedConfigFile {
    file: PathBuf,
    toml: String,
}

/// Migrates the configuration of unattended-upgrades, and prints the result.
pub async fn migrate_unattended_upgrades(args: &UnattendedMigrationArgs) -> Result<u8, CliError> {
    let options = unattended::read_apt_options(args.apt_config.as_deref()).await;
    let options = options.map_err(CliError::from_error)?;
    let mut document =
        UnattendedMigrationOutput { schema: 1, dry_run: args.dry_run, ..Default::default() };
    if options.has_unattended_config() {
        migrate_apt_options(args, &options, &mut document).await?;
    }
    OutputFormat { json: args.json }.print(&document, format_unattended_migration)?;
    let blocked = document.left.iter().any(|left| left.blocks);
    Ok(u8::from(blocked || document.not_switched_over.is_some()))
}

async fn migrate_apt_options(
    args: &UnattendedMigrationArgs,
    options: &AptOptions,
    document: &mut UnattendedMigrationOutput,
) -> Result<(), CliError> {
    let root = &args.config_root;
    let mut translation =
        translate_unattended_options(options, &unattended::read_upgrade_timer(root));
    drop_already_configured_settings(&mut translation, &config::load_config(root)?, root);
    let activity = options.unattended_activity(unattended::detect_unattended_upgrades(root));
    document.still_on = activity != UnattendedUpgradesActivity::Inactive;
    let file = root.join("etc/lockkeeper/conf.d").join(MIGRATED_CONFIG_FILE_NAME);
    let earlier =
        fs::read_to_string(&file).ok().filter(|text| text.starts_with(EARLIER_DROP_IN_HEADER));
    if earlier.is_some() {
        // Its schedule stays as it is, but a restriction on packages must not be lost.
        for left in &mut translation.unmigrated {
            left.blocks &= left.key.as_ref().is_some_and(|key| key.starts_with("packages."));
        }
        let why = format!(
            "an earlier version has written {}, which is kept: remove it, and run this again",
            file.display()
        );
        translation.unmigrated.push(UnmigratedOption::new(
            "The timer, the choice not to reboot, and unused packages".to_owned(),
            why,
        ));
    }
    if translation.blockers().next().is_none() {
        let toml = earlier.unwrap_or_else(|| translation.to_toml());
        let loaded = config::load_config_with_drop_in(root, MIGRATED_CONFIG_FILE_NAME, &toml)?;
        document.is_strategy_off = loaded.settings.strategy == Strategy::Off;
        if !is_migrated_config_current(&file, &toml)? && !args.dry_run {
            write_migrated_config(&file, &toml)?;
            document.changed = true;
        }
        document.drop_in = Some(MigratedConfigFile { file, toml });
    }
    document.left = translation.unmigrated;
    if args.switch_over {
        disable_unattended_if_replaced(args, document).await;
    }
    Ok(())
}

/// Drops the translated settings that the administrator has already set in `/etc/lockkeeper`, so
/// that they are not overridden.
fn drop_already_configured_settings(
    translation: &mut UnattendedConfigTranslation,
    loaded: &LoadedConfig,
    root: &Path,
) {
    let admin_config_dir = root.join("etc/lockkeeper");
    translation.defer_to_existing_settings(|key| {
        let key = if key == "window" { "window[0].start" } else { key };
        let place = loaded.origin_of_key(key)?.location()?;
        let is_generated =
            place.file.file_name().is_some_and(|name| name == MIGRATED_CONFIG_FILE_NAME);
        (place.file.starts_with(&admin_config_dir) && !is_generated).then(|| place.to_string())
    });
}

/// Returns whether the drop-in already exists with this content. Fails if it has other content,
/// which may be an administrator's edit.
fn is_migrated_config_current(file: &Path, toml: &str) -> Result<bool, CliError> {
    let why = match fs::read_to_string(file) {
        Ok(text) if text == toml => return Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Ok(_) => "already exists with different content, so nothing was changed: move any edits \
                  of yours into a file such as 50-own.toml beside it, remove it, run this again, \
                  and reload lockkeeperd"
            .to_owned(),
        Err(error) => format!("cannot be read: {error}"),
    };
    Err(CliError::Failed(format!("{} {why}", file.display())))
}

fn write_migrated_config(file: &Path, toml: &str) -> Result<(), CliError> {
    let dir = file.parent().unwrap_or(Path::new("/"));
    let written =
        fs::create_dir_all(dir).and_then(|()| unattended::write_world_readable(file, toml));
    written.map_err(|error| CliError::cannot_write(file, &error))
}

/// Disables unattended-upgrades, but only if lockkeeper will install updates in its place.
async fn disable_unattended_if_replaced(
    args: &UnattendedMigrationArgs,
    document: &mut UnattendedMigrationOutput,
) {
    let why = if document.drop_in.is_none() {
        "resolve the options above first".to_owned()
    } else if document.is_strategy_off {
        "strategy is \"off\", so nothing would install updates here: choose a strategy in \
            /etc/lockkeeper/lockkeeper.toml, and run this again"
            .to_owned()
    } else if args.dry_run {
        document.switched_over =
            Some(args.config_root.join(unattended::DISABLE_UNATTENDED_UPGRADES_FILE));
        return;
    } else {
        let was_disabled = unattended::has_disabled_unattended_upgrades(&args.config_root);
        match unattended::disable_unattended_upgrades(&args.config_root, args.apt_config.as_deref())
            .await
        {
            Ok(file) => {
                document.switched_over = Some(file);
                document.still_on = false;
                document.changed |= !was_disabled;
                return;
            }
            Err(error) => format_error_chain(&error),
        }
    };
    document.not_switched_over = Some(why);
}

fn format_unattended_migration(document: &UnattendedMigrationOutput) -> String {
    let mut text = String::new();
    let would = if document.dry_run { "would be" } else { "is" };
    if let Some(MigratedConfigFile { file, toml }) = &document.drop_in {
        let _ = writeln!(text, "{} {would} written:\n", file.display());
        for line in toml.lines() {
            let _ = writeln!(text, "    {line}");
        }
    }
    let (blocking, rest): (Vec<_>, Vec<_>) = document.left.iter().partition(|left| left.blocks);
    for (title, left) in [
        ("Nothing is written until you have configured these in /etc/lockkeeper:", blocking),
        ("Not carried over:", rest),
    ] {
        if !left.is_empty() {
            let gap = if text.is_empty() { "" } else { "\n" };
            let _ = writeln!(text, "{gap}{title}");
        }
        for UnmigratedOption { option, why, .. } in left {
            let _ = writeln!(text, "  {option}\n      {why}");
        }
    }
    if document.drop_in.is_none() && document.left.is_empty() {
        return "nothing to migrate: unattended-upgrades is not configured here\n".to_owned();
    }
    text.push('\n');
    text.push_str(&format_unattended_upgrades_status(document));
    if !document.dry_run && document.drop_in.is_some() {
        text.push_str("Reload the agent to apply it: systemctl reload lockkeeperd\n");
    }
    text
}

/// Returns the sentences that say whether unattended-upgrades still runs after the migration.
fn format_unattended_upgrades_status(document: &UnattendedMigrationOutput) -> String {
    if let Some(file) = &document.switched_over {
        let file = file.display();
        return if document.dry_run {
            format!("{file} would be written, and unattended-upgrades would be disabled.\n")
        } else {
            format!(
                "unattended-upgrades is disabled. To switch back, remove {file}, set strategy = \"off\", and reload lockkeeperd.\n"
            )
        };
    }
    let refusal = document.not_switched_over.as_ref();
    let mut text = refusal.map_or_else(String::new, |why| format!("Not switched over: {why}.\n"));
    text.push_str(
        match (document.still_on, document.is_strategy_off || document.drop_in.is_none()) {
            (false, _) => "unattended-upgrades does not run here.\n",
            (true, true) => "unattended-upgrades continues to install updates here, as before.\n",
            (true, false) => {
                "unattended-upgrades continues to run alongside lockkeeper, without a slot, a \
                 window or a rollback: run this with --switch-over once you are satisfied with \
                 the settings above.\n"
            }
        },
    );
    text
}
