//! `rebootctl migrate`: imports another program's lock or settings. `lockkeeper_migrate`
//! decides which changes to make.

use std::path::Path;

use lockkeeper_config::{self as config, settings::Strategy};
use lockkeeper_host::node;
use lockkeeper_lock::{
    LockStore,
    etcd::{EtcdConnectionSettings, EtcdStore},
};
use lockkeeper_migrate::{ForeignLockProgram, LockImportPlan, plan_lock_import};
use serde::Serialize;

use super::{connection, lock, unattended};
use crate::{
    args::{LockMigrationArgs, MigrateCommand},
    error::CliError,
    migrate,
    output::OutputFormat,
};

/// The JSON document that `migrate locksmith --json` and `migrate airlock --json` print.
#[derive(Debug, Serialize)]
struct LockMigrationOutput<'a> {
    schema: u32,
    dry_run: bool,
    changed: bool,
    #[serde(flatten)]
    plan: &'a LockImportPlan,
}

/// Runs a `rebootctl migrate` subcommand.
pub async fn run_migrate_command(migration: &MigrateCommand) -> Result<u8, CliError> {
    match migration {
        MigrateCommand::Locksmith(args) => {
            import_foreign_lock(ForeignLockProgram::Locksmith, args).await
        }
        MigrateCommand::Airlock(args) => {
            import_foreign_lock(ForeignLockProgram::Airlock, args).await
        }
        MigrateCommand::UnattendedUpgrades(args) => {
            unattended::migrate_unattended_upgrades(args).await
        }
    }
}

async fn import_foreign_lock(
    source: ForeignLockProgram,
    args: &LockMigrationArgs,
) -> Result<u8, CliError> {
    let store = open_configured_lock_store(&args.config_root)?;
    let access = connection::build_etcd_access(&args.endpoint, &args.credentials);
    let values = migrate::read_foreign_lock_etcd_keys(source, &access).await?;
    let mut found = source.parse_semaphores(&values, |id| node_id_for_foreign_holder(source, id));
    if let Some(only) = &args.group {
        found.retain(|group, _| group == only);
    }
    let local_groups = migrate::read_destination_groups_before_import(&store, &found).await?;
    let mut plan = plan_lock_import(source, &found, &local_groups);
    if !args.dry_run {
        migrate::apply_lock_migration(&store, &mut plan, &lock::admin_identity()?).await?;
    }
    let changed = !args.dry_run && plan.has_changes();
    let document = LockMigrationOutput { schema: 1, dry_run: args.dry_run, changed, plan: &plan };
    OutputFormat { json: args.json }.print(&document, |_| plan.to_string())?;
    Ok(u8::from(plan.is_incomplete()))
}

/// Opens the etcd lock store in this machine's configuration, even while the strategy is still
/// "off".
fn open_configured_lock_store(root: &Path) -> Result<LockStore, CliError> {
    let settings = config::load_config(root)?.settings;
    if matches!(settings.strategy, Strategy::Reboot | Strategy::FleetLock) {
        let why = "this machine's lock is not in etcd: set strategy = \"etcd-lock\", or \"off\" until the lock is migrated";
        return Err(CliError::failed(why));
    }
    let access = EtcdConnectionSettings::from(&settings.etcd);
    Ok(LockStore::Etcd(EtcdStore::new(&access, &settings.etcd.prefix)))
}

/// Maps a holder id of the other program to a lockkeeper node id. locksmith uses machine ids, from
/// which node ids are derived. airlock's ids come from its clients, which send the same ids to our
/// hub, so they need no mapping.
fn node_id_for_foreign_holder(source: ForeignLockProgram, id: &str) -> Option<String> {
    match source {
        ForeignLockProgram::Locksmith => node::id_from_machine_id(id),
        ForeignLockProgram::Airlock => None,
    }
}
