//! `rebootctl migrate`: imports another program's lock or settings. `lockkeeper_core::migrate`
//! decides which changes to make.

use std::path::Path;

use lockkeeper_config::{self as config, settings::Strategy};
use lockkeeper_core::migrate::{Plan, Source, plan};
use lockkeeper_host::node;
use lockkeeper_lock::{
    SlotStore,
    etcd::{Access, EtcdStore},
};
use serde::Serialize;

use super::{lock, reach, unattended};
use crate::{
    args::{Migration, SourceArgs},
    error::CliError,
    migrate,
    output::{print, print_json},
};

/// The JSON document that `migrate locksmith --json` and `migrate airlock --json` print.
#[derive(Debug, Serialize)]
struct Document<'a> {
    schema: u32,
    dry_run: bool,
    #[serde(flatten)]
    plan: &'a Plan,
}

/// Runs a `rebootctl migrate` subcommand.
pub async fn run(migration: &Migration) -> Result<u8, CliError> {
    match migration {
        Migration::Locksmith(args) => carry(Source::Locksmith, args).await,
        Migration::Airlock(args) => carry(Source::Airlock, args).await,
        Migration::UnattendedUpgrades(args) => unattended::run(args).await,
    }
}

async fn carry(source: Source, args: &SourceArgs) -> Result<u8, CliError> {
    let ours = configured(&args.config_root)?;
    let access = reach::given(&args.endpoint, &args.credentials);
    let values = migrate::read(source, &access).await?;
    let mut found = source.read(&values, |id| ours_of(source, id));
    if let Some(only) = &args.group {
        found.retain(|group, _| group == only);
    }
    let here = migrate::look(&ours, &found).await?;
    let mut plan = plan(source, &found, &here);
    if !args.dry_run {
        migrate::apply(&ours, &mut plan, &lock::admin()?).await?;
    }
    if args.json {
        print_json(&Document { schema: 1, dry_run: args.dry_run, plan: &plan })?;
    } else {
        print(&plan.to_string())?;
    }
    Ok(u8::from(plan.refuses()))
}

/// Opens the etcd lock store in this machine's configuration, even while the strategy is still
/// "off".
fn configured(root: &Path) -> Result<SlotStore, CliError> {
    let settings = config::load(root)?.settings;
    if matches!(settings.strategy, Strategy::Reboot | Strategy::FleetLock) {
        let why = "this machine's lock is not in etcd: set strategy = \"etcd-lock\", or \"off\" until the lock is migrated";
        return Err(CliError::Failed(why.to_owned()));
    }
    let access = Access::from(&settings.etcd);
    Ok(SlotStore::Etcd(EtcdStore::new(&access, &settings.etcd.prefix)))
}

/// Maps a holder id of the other program to a lockkeeper node id. locksmith uses machine ids, from
/// which node ids are derived. airlock's ids come from its clients, which send the same ids to our
/// hub, so they need no mapping.
fn ours_of(source: Source, id: &str) -> Option<String> {
    match source {
        Source::Locksmith => node::id_of(id),
        Source::Airlock => None,
    }
}
