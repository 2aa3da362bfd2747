//! Requests `GET /` from the machine's web servers. The executor has no HTTP client, so
//! `rebootctl get-sites` does that in an unprivileged unit.

use std::{collections::BTreeMap, fs, path::Path, time::Duration};

use lockkeeper_core::{error::format_error_chain, glob::matches_any_glob, text};
use lockkeeper_host::regular_file::read_regular_file;
use lockkeeper_workloads::{
    baseline::{
        BaselineFact,
        observed::{NetworkState, Site},
        select::lasting_services,
        sites::find_sites,
    },
    record::WorkloadRecord,
    restore_policy::RestoreMode,
};
use tracing::warn;

use crate::{context::ExecutorContext, workloads::network_probe::ask_rebootctl};

/// A site's file may be a link into a user's directory.
const MAX_FILE_MEGABYTES: u64 = 4;
const REQUESTS_UNIT: (&str, &str) =
    ("lockkeeper-ask-sites:baseline.service", "lockkeeper: requests to this machine's web servers");
const REQUESTS_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_ERROR_BYTES: usize = 200;

/// Returns a fact for each site that answers without a server error. Sites that `ignore` names get no
/// request.
pub(super) async fn find_site_facts(
    context: &ExecutorContext,
    record: &WorkloadRecord,
    network: &NetworkState,
    ignore: &[String],
) -> Vec<BaselineFact> {
    let mut owners = BTreeMap::new();
    for unit in lasting_services(record) {
        let listeners: Vec<_> =
            network.listeners.iter().filter(|open| open.unit == unit.name).collect();
        let read = |path: &str| read_files(&context.config_root, path);
        let sites = find_sites(unit.program.as_deref().unwrap_or_default(), &listeners, &read);
        owners.extend(sites.into_iter().map(|site| (site, unit.name.clone())));
    }
    for container in record
        .containers
        .iter()
        .filter(|one| one.restore == RestoreMode::Required && !one.in_restart_loop)
    {
        owners.extend(container.sites.iter().map(|site| (site.clone(), container.to_string())));
    }
    owners.retain(|site, _| {
        !site.is_exempted_by(|name| matches_any_glob(ignore, name))
            && !network.is_remote(site.address.ip())
    });
    let answers = request_sites(context, owners.keys().cloned().collect()).await;
    let fact = |(site, owner): (Site, String)| {
        let status = answers.get(&site)?.clone().ok().filter(|status| *status < 500)?;
        Some(BaselineFact::Http { site, owner, status })
    };
    owners.into_iter().filter_map(fact).collect()
}

/// Returns the answers of `sites`, or none if the requests cannot be made.
pub(super) async fn request_sites(
    context: &ExecutorContext,
    sites: Vec<Site>,
) -> BTreeMap<Site, Result<u16, String>> {
    if sites.is_empty() {
        return BTreeMap::new();
    }
    let answers: Result<Vec<_>, _> =
        ask_rebootctl(context, REQUESTS_UNIT, "get-sites", &sites, REQUESTS_TIMEOUT).await;
    let answers = answers.inspect_err(|error| {
        warn!("cannot check the web servers: {}", format_error_chain(&**error));
    });
    let shorten = |answer: Result<u16, String>| {
        answer.map_err(|why| text::sanitize_and_truncate_line(&why, MAX_ERROR_BYTES))
    };
    sites.into_iter().zip(answers.unwrap_or_default().into_iter().map(shorten)).collect()
}

/// Returns the texts of the files at `path` under `root`, in the order of their names.
fn read_files(root: &Path, path: &str) -> Vec<String> {
    let (directory, pattern) = path.rsplit_once('/').unwrap_or_default();
    let entries =
        fs::read_dir(root.join(directory.trim_start_matches('/'))).into_iter().flatten().flatten();
    let matching = entries.filter(|entry| {
        matches_any_glob(&[pattern.to_owned()], &entry.file_name().to_string_lossy())
    });
    let mut files: Vec<_> =
        matching.map(|entry| entry.path()).filter(|file| file.is_file()).collect();
    files.sort();
    files
        .iter()
        .filter_map(|file| read_regular_file(file, MAX_FILE_MEGABYTES).ok())
        .map(|content| String::from_utf8_lossy(&content).into_owned())
        .collect()
}
