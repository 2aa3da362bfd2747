//! `rebootctl balancer`: keeps the configuration files of load balancers in sync with keys in etcd,
//! as confd does.

use std::{collections::BTreeSet, error::Error, path::Path, time::Duration};

use lockkeeper_config::{self as config, confd};
use lockkeeper_core::{
    error::chain,
    fleet::listed::{self, Listed, Store},
    template::{Keys, keys::absolute},
    time::backoff,
};
use lockkeeper_host::state_file;
use lockkeeper_lock::etcd::{Access, feed::Feed};

use super::reach;
use crate::{
    args::BalancerArgs,
    confd::{Delivered, beside, deliver},
    error::CliError,
};

/// Upper limit of the back-off between retries.
const MOST: Duration = Duration::from_secs(15);

/// Updates the files whenever the keys in etcd change, until the process is stopped; with
/// `--onetime`, only once.
pub async fn run(args: &BalancerArgs) -> Result<u8, CliError> {
    let access = if args.endpoint.is_empty() {
        configured(&args.config_root)?
    } else {
        reach::given(&args.endpoint, &args.credentials)
    };
    let mut feed = Feed::new(&access);
    let (mut told, mut tries) = (Vec::new(), 0);
    loop {
        let troubles = round(args, &mut feed).await;
        if args.onetime {
            for trouble in &troubles {
                tracing::error!("{trouble}");
            }
            return Ok(u8::from(!troubles.is_empty()));
        }
        // Log each problem only when it first appears.
        for trouble in troubles.iter().filter(|trouble| !told.contains(*trouble)) {
            tracing::warn!("{trouble}");
        }
        if troubles.is_empty() && !told.is_empty() {
            tracing::info!("all earlier problems are resolved");
        }
        told = troubles;
        if told.is_empty() {
            tries = 0;
            feed.changed().await;
        } else {
            tries += 1;
            // Retry early if a key changes, because the change may fix the problem.
            let pause = backoff(tries).min(MOST);
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                () = feed.changed() => {}
            }
        }
    }
}

/// Brings every generated file up to date, and returns the problems that occurred. The confd
/// directory is read again each time.
async fn round(args: &BalancerArgs, feed: &mut Feed) -> Vec<String> {
    let said = |error: &(dyn Error + 'static)| chain(error);
    let (resources, bad) = match confd::load(&args.confdir, args.prefix.as_deref()) {
        Ok(found) => found,
        Err(error) => return vec![said(&error)],
    };
    let mut troubles: Vec<String> = bad.iter().map(|error| said(error)).collect();
    let wanted = |resource: &confd::Resource| {
        let keys = resource.keys.iter().map(|key| absolute(&resource.prefix, key));
        keys.collect::<Vec<_>>()
    };
    let tops: BTreeSet<String> = resources.iter().flat_map(wanted).collect();
    if tops.is_empty() {
        return troubles;
    }
    let found = match feed.read(&tops).await {
        Ok(found) => found,
        Err(error) => return [troubles, vec![said(&error)]].concat(),
    };
    for resource in &resources {
        let mut keys = Keys::below(&resource.prefix, &resource.keys, &found.keys);
        if !args.any_values {
            let (plain, odd) = keys.plain();
            let skipped =
                |key| format!("{key} is skipped, because its name or value contains special characters (--any-values allows them)");
            troubles.extend(odd.iter().map(skipped));
            keys = plain;
        }
        let dest = resource.dest.display();
        let (keys, trouble) = complete(resource, found.store, &keys);
        troubles.extend(trouble);
        match deliver(resource, &keys).await {
            Ok(Delivered::Same) => {}
            Ok(Delivered::New) => tracing::info!("{dest} was updated"),
            Ok(Delivered::Read) => {
                tracing::info!("{dest} was unchanged, and its pending reload_cmd has succeeded");
            }
            Err(error) => troubles.push(said(&error)),
        }
    }
    troubles
}

/// Returns `keys` plus the keys of machines that etcd has lost although they never announced that
/// they were leaving. Also returns the error, if the list of machines could not be saved.
fn complete(resource: &confd::Resource, store: Store, keys: &Keys) -> (Keys, Option<String>) {
    let memory = beside(&resource.dest, "listed");
    let known = state_file::read(&memory, listed::SCHEMA).unwrap_or_else(|error| {
        tracing::warn!("cannot read the previous list of machines: {}", chain(&error));
        None
    });
    let now = Listed::after(known.as_ref(), store, &resource.prefix, keys);
    let missed = now.newly_missed(known.as_ref());
    if !missed.is_empty() {
        tracing::warn!(
            "etcd no longer lists {}, but they did not announce that they were leaving: was etcd set up again? \
                They stay unchanged in {} until they report again. If they are permanently gone: rm {}",
            missed.join(", "),
            resource.dest.display(),
            memory.display()
        );
    }
    let changed = known.as_ref().map_or(!now.is_empty(), |known| !now.is_as(known));
    let written = if changed { state_file::write(&memory, &now) } else { Ok(()) };
    (now.complete(keys), written.err().map(|error| chain(&error)))
}

/// Returns the etcd connection settings in this machine's configuration, regardless of its
/// strategy.
fn configured(root: &Path) -> Result<Access, CliError> {
    let loaded = config::load(root)?;
    Ok(Access::from(&loaded.settings.etcd))
}
