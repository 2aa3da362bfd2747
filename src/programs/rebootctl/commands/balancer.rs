//! `rebootctl balancer`: keeps the configuration files of load balancers in sync with keys in etcd,
//! as confd does.

use std::{collections::BTreeSet, error::Error, time::Duration};

use lockkeeper_config::{self as config, confd};
use lockkeeper_core::{error::format_error_chain, time::exponential_backoff_delay};
use lockkeeper_fleet::balancer_list::{self, EtcdStoreVersion, LoadBalancerBackends};
use lockkeeper_host::state_file;
use lockkeeper_lock::etcd::{EtcdConnectionSettings, feed::KeyFeed};
use lockkeeper_template::{TemplateEtcdKeys, keys::absolute_etcd_key};

use super::connection;
use crate::{
    args::BalancerArgs,
    confd::{ConfdSyncOutcome, hidden_sibling_path, sync_confd_resource},
    error::CliError,
};

/// Upper limit of the back-off between retries.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(15);

/// Updates the files whenever the keys in etcd change, until the process is stopped; with
/// `--onetime`, only once.
pub async fn run_balancer_command(args: &BalancerArgs) -> Result<u8, CliError> {
    let access = if args.endpoint.is_empty() {
        // Regardless of the machine's strategy.
        EtcdConnectionSettings::from(&config::load_config(&args.config_root)?.settings.etcd)
    } else {
        connection::build_etcd_access(&args.endpoint, &args.credentials)
    };
    let mut feed = KeyFeed::new(&access);
    let (mut logged, mut tries) = (Vec::new(), 0);
    loop {
        let problems = sync_all_confd_resources(args, &mut feed).await;
        if args.onetime {
            for problem in &problems {
                tracing::error!("{problem}");
            }
            return Ok(u8::from(!problems.is_empty()));
        }
        // Log each problem only when it first appears.
        for problem in problems.iter().filter(|problem| !logged.contains(*problem)) {
            tracing::warn!("{problem}");
        }
        if problems.is_empty() && !logged.is_empty() {
            tracing::info!("all earlier problems are resolved");
        }
        logged = problems;
        if logged.is_empty() {
            tries = 0;
            feed.wait_for_change().await;
        } else {
            tries += 1;
            // Retry early if a key changes, because the change may fix the problem.
            let pause = exponential_backoff_delay(tries).min(MAX_RETRY_DELAY);
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                () = feed.wait_for_change() => {}
            }
        }
    }
}

/// Brings every generated file up to date, and returns the problems that occurred. The confd
/// directory is read again each time.
async fn sync_all_confd_resources(args: &BalancerArgs, feed: &mut KeyFeed) -> Vec<String> {
    let describe = |error: &(dyn Error + 'static)| format_error_chain(error);
    let (resources, bad) =
        match confd::load_template_resources(&args.confdir, args.prefix.as_deref()) {
            Ok(found) => found,
            Err(error) => return vec![describe(&error)],
        };
    let mut problems: Vec<String> = bad.iter().map(|error| describe(error)).collect();
    let absolute_keys = |resource: &confd::TemplateResource| {
        let keys = resource.keys.iter().map(|key| absolute_etcd_key(&resource.prefix, key));
        keys.collect::<Vec<_>>()
    };
    let key_prefixes: BTreeSet<String> = resources.iter().flat_map(absolute_keys).collect();
    if key_prefixes.is_empty() {
        return problems;
    }
    let found = match feed.read_subtrees(&key_prefixes).await {
        Ok(found) => found,
        Err(error) => return [problems, vec![describe(&error)]].concat(),
    };
    for resource in &resources {
        let mut keys =
            TemplateEtcdKeys::select_under_prefix(&resource.prefix, &resource.keys, &found.keys);
        if !args.any_values {
            let (plain, rejected) = keys.split_off_unsafe_keys();
            let skipped = |key| {
                format!(
                    "{key} is skipped, because its name or value contains special characters (--any-values allows them)"
                )
            };
            problems.extend(rejected.iter().map(skipped));
            keys = plain;
        }
        let dest = resource.dest.display();
        let (keys, problem) = restore_keys_of_lost_machines(resource, found.store, &keys);
        problems.extend(problem);
        match sync_confd_resource(resource, &keys).await {
            Ok(ConfdSyncOutcome::Unchanged) => {}
            Ok(ConfdSyncOutcome::Updated) => tracing::info!("{dest} was updated"),
            Ok(ConfdSyncOutcome::Reloaded) => {
                tracing::info!("{dest} was unchanged, and its pending reload_cmd has succeeded");
            }
            Err(error) => problems.push(describe(&error)),
        }
    }
    problems
}

/// Returns `keys` plus the keys of machines that etcd has lost although they never announced that
/// they were leaving. Also returns the error, if the list of machines could not be saved.
fn restore_keys_of_lost_machines(
    resource: &confd::TemplateResource,
    store: EtcdStoreVersion,
    keys: &TemplateEtcdKeys,
) -> (TemplateEtcdKeys, Option<String>) {
    let list_file = hidden_sibling_path(&resource.dest, "listed");
    let previous = state_file::read_state_file(&list_file, balancer_list::BACKEND_LIST_SCHEMA)
        .unwrap_or_else(|error| {
            tracing::warn!(
                "cannot read the previous list of machines: {}",
                format_error_chain(&error)
            );
            None
        });
    let current = LoadBalancerBackends::from_keys(previous.as_ref(), store, &resource.prefix, keys);
    let missed = current.newly_missing(previous.as_ref());
    if !missed.is_empty() {
        tracing::warn!(
            "etcd no longer lists {}, but they did not announce that they were leaving: was etcd set up again? \
                They stay unchanged in {} until they report again. If they are permanently gone: rm {}",
            missed.join(", "),
            resource.dest.display(),
            list_file.display()
        );
    }
    let changed = previous
        .as_ref()
        .map_or(!current.is_empty(), |known| !current.equals_ignoring_revision(known));
    let written = if changed { state_file::write_state_file(&list_file, &current) } else { Ok(()) };
    (
        current.with_vanished_machine_keys(keys),
        written.err().map(|error| format_error_chain(&error)),
    )
}
