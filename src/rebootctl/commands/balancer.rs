//! `balancer`: keeps the files of load balancers up to date with the keys of etcd, as confd does.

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

/// The longest pause between two tries.
const MOST: Duration = Duration::from_secs(15);

/// Runs until it is ended; with `onetime`, once.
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
        // What has been said is not said again and again.
        for trouble in troubles.iter().filter(|trouble| !told.contains(*trouble)) {
            tracing::warn!("{trouble}");
        }
        if troubles.is_empty() && !told.is_empty() {
            tracing::info!("all is well again");
        }
        told = troubles;
        if told.is_empty() {
            tries = 0;
            feed.changed().await;
        } else {
            tries += 1;
            // A change may be what fixes it.
            let pause = backoff(tries).min(MOST);
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                () = feed.changed() => {}
            }
        }
    }
}

/// Brings every file up to date; answers what kept some from it. The confdir is read again each time.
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
                |key| format!("{key} does not hold a plain word: it is left out (--any-values)");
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

/// The keys, with those of machines that etcd has lost though they never said that they leave; and what
/// kept this from being remembered.
fn complete(resource: &confd::Resource, store: Store, keys: &Keys) -> (Keys, Option<String>) {
    let memory = beside(&resource.dest, "listed");
    let known = state_file::read(&memory, listed::SCHEMA).unwrap_or_else(|error| {
        tracing::warn!("which machines were listed is not known: {}", chain(&error));
        None
    });
    let now = Listed::after(known.as_ref(), store, &resource.prefix, keys);
    let missed = now.newly_missed(known.as_ref());
    if !missed.is_empty() {
        tracing::warn!(
            "etcd does not list {} any more, and they have not said that they leave: was it set up again? \
             They stay in {} as they were until they tell of themselves again. If they are gone for good: \
             rm {}",
            missed.join(", "),
            resource.dest.display(),
            memory.display()
        );
    }
    let changed = known.as_ref().map_or(!now.is_empty(), |known| !now.is_as(known));
    let written = if changed { state_file::write(&memory, &now) } else { Ok(()) };
    (now.complete(keys), written.err().map(|error| chain(&error)))
}

/// The etcd that this machine's configuration names, whatever its strategy is.
fn configured(root: &Path) -> Result<Access, CliError> {
    let loaded = config::load(root)?;
    Ok(Access::from(&loaded.settings.etcd))
}
