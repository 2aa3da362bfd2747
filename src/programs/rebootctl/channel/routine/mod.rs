//! `rebootctl channel run`: the routine of a channel that runs by itself. It makes a release, promotes and
//! prunes others, renews the signatures, and publishes. Each step is committed by itself, so the next run goes on
//! after a power cut.

mod archives;
mod release;
mod settings;
mod stored;

use std::{
    collections::BTreeSet,
    fs,
    path::{self, Path},
    time::Duration,
};

use lockkeeper_core::text::{sanitize_to_one_line, shell_quote};
use lockkeeper_fleet::{documents::Documents, overview::Fleet};
use lockkeeper_host::{clock, state_file};
use lockkeeper_publish::ChannelPublisher;
use lockkeeper_releases::{
    listing::ChannelListing,
    rollout::Rollout,
    routine_report::{ROUTINE_SETTINGS_FILE, RoutineReport},
};
use lockkeeper_routine::{
    blame::Blame,
    followers::{document_ids, find_followers},
    promotion::{Evidence, note_witnesses},
    state::RoutineState,
};

use self::{settings::RoutineSettings, stored::StoredReleases};
use super::{
    args::RoutineArgs,
    routine_state::{format_report, read_state, write_state},
    source::publish_channel,
};
use crate::{
    commands::connection::LockConnection, error::CliError, etcd_args::LockSelectorArgs,
    output::print_text,
};

const FLEET_READ_TIMEOUT: Duration = Duration::from_secs(300);
/// The online signature is renewed when this share of its lifetime has passed: daily, by default.
const RENEWALS_PER_LIFETIME: u32 = 14;

/// Writes the settings of a new directory. The root is made from them, so they come before it.
pub(super) fn write_settings(
    dir: &Path,
    target: &str,
    channels: &[String],
    args: &RoutineArgs,
) -> Result<(), CliError> {
    // The timer has another working directory.
    let target = if target.contains(':') { target.into() } else { path::absolute(target)? };
    let text = RoutineSettings::render(
        &target.to_string_lossy(),
        channels,
        (&args.soak, &args.security_soak),
    );
    let path = dir.join(ROUTINE_SETTINGS_FILE);
    let written = fs::create_dir_all(dir)
        .and_then(|()| state_file::replace_file_atomically(&path, text.as_bytes(), 0o644));
    written.map_err(|error| CliError::cannot_write(&path, &error))
}

/// Returns where the timer publishes to, if the directory has one.
pub(super) fn publish_target(dir: &Path) -> Result<Option<String>, CliError> {
    let has_timer = dir.join(ROUTINE_SETTINGS_FILE).exists();
    has_timer.then(|| Ok(RoutineSettings::read(dir)?.publish)).transpose()
}

pub(super) async fn run_routine(dir: &Path, fleet: &LockSelectorArgs) -> Result<u8, CliError> {
    let dir = &path::absolute(dir)?;
    ChannelPublisher::open(dir)?;
    let mut state = read_state(dir)?.unwrap_or_default();
    let mut report = RoutineReport::default();
    let mut errors = Vec::new();
    match RoutineSettings::read(dir) {
        Ok(settings) => {
            // The signatures are renewed even after an error, so that the channel does not expire.
            errors.extend(
                Box::pin(decide(dir, &settings, fleet, (&mut state, &mut report))).await.err(),
            );
            errors.extend(sign_and_publish(dir, &settings).await.err());
        }
        Err(error) => errors.push(error),
    }
    report.ran = clock::wall_clock_now();
    print_text(&format_report(&report, report.ran))?;
    let errors: Vec<String> = errors.iter().map(ToString::to_string).collect();
    let failure = |why: &String| format!("the last run has failed: {}", sanitize_to_one_line(why));
    report.problems.extend(errors.iter().map(failure));
    state.report = report;
    write_state(dir, &state)?;
    if errors.is_empty() { Ok(0) } else { Err(CliError::Failed(errors.join("; "))) }
}

async fn decide(
    dir: &Path,
    settings: &RoutineSettings,
    fleet: &LockSelectorArgs,
    (state, report): (&mut RoutineState, &mut RoutineReport),
) -> Result<(), CliError> {
    let publisher = &mut ChannelPublisher::open(dir)?;
    let directory = shell_quote(&dir.to_string_lossy());
    if !publisher.is_release_key_online() {
        return Err(CliError::Failed(format!(
            "machines would trust this machine's release key with their packages; to end that, run \
             `rebootctl channel -C {directory} renew-root --key ROOT-KEY`"
        )));
    }
    if publisher.has_root_key() {
        report.waits.push(format!(
            "the root key is still in {}: move it offline",
            dir.join("keys").display()
        ));
    }
    let listings = publisher.listings_and_copies()?;
    let (fleet, documents) = match read_fleet(fleet, &listings).await {
        Ok(read) => read,
        Err(error) if state.has_followers || !dir.join("lists").exists() => {
            return Err(CliError::Failed(format!(
                "nothing is released or promoted without the fleet's records: {error}"
            )));
        }
        Err(_) => Default::default(),
    };
    let followers = find_followers(&fleet, &listings, &documents);
    state.has_followers |= !followers.is_empty();
    let now = clock::wall_clock_now();
    let stored = StoredReleases::read(publisher)?;
    let catalog = stored.catalog();
    let blame = Blame::new(&catalog, &followers, &fleet.quarantine, state, now);
    note_witnesses(&catalog, &followers, state, now);
    // The state is saved before any release is pruned, because it is derived from the releases.
    write_state(dir, state)?;
    let evidence = Evidence {
        catalog: &catalog,
        followers: &followers,
        blame: &blame,
        state,
        soak: settings.soak(),
        now,
    };
    let present_name = |name: &'_ String| {
        let copy = listings.iter().find(|listing| listing.channel == *name);
        copy.and_then(ChannelListing::renamed_to).unwrap_or(name).to_owned()
    };
    let chain = settings.channels.iter().map(|name| publisher.channel_listing(&present_name(name)));
    let mut chain = chain.collect::<Result<Vec<_>, _>>()?;
    // An archive that is down must not hold up the promotions, nor a long download.
    promote_and_prune(publisher, evidence, (&mut chain, settings.keep()), report).await?;
    if let Some(done) =
        release::release_news((dir, publisher), &stored, evidence, &mut chain[0], report).await?
    {
        print_text(&format!("{done}\n"))?;
        let next = chain.get(1).map(|next| {
            format!("{} waits for the new release: no machine has installed it yet", next.channel)
        });
        report.waits.extend(next);
    }
    Ok(())
}

async fn read_fleet(
    target: &LockSelectorArgs,
    listings: &[ChannelListing],
) -> Result<(Fleet, Documents), CliError> {
    let connection = LockConnection::from_target(target);
    let read = async {
        let (fleet, mut documents) = (connection.fetch_fleet().await?, Documents::new());
        let ids: BTreeSet<_> = document_ids(&fleet, listings).collect();
        connection
            .visit_documents(ids, |id, text| drop(documents.insert(id, text.to_owned())))
            .await?;
        Ok((fleet, documents))
    };
    tokio::time::timeout(FLEET_READ_TIMEOUT, Box::pin(read))
        .await
        .map_err(|_| CliError::failed("timed out"))?
}

async fn promote_and_prune(
    publisher: &mut ChannelPublisher,
    evidence: Evidence<'_, '_>,
    (chain, keep): (&mut [ChannelListing], usize),
    report: &mut RoutineReport,
) -> Result<(), CliError> {
    let mut done = Vec::new();
    for at in 1..chain.len() {
        let (earlier, [to, ..]) = chain.split_at_mut(at) else { break };
        let step = evidence.step(earlier, to);
        for wait in step.waits {
            if wait.needs_person { &mut report.problems } else { &mut report.waits }
                .push(wait.text);
        }
        if let Some((version, why)) = step.promote {
            match to.promote_release(&earlier[at - 1], &version, Rollout::ALL_NODES) {
                Ok(()) => done.push(format!("release {version} is in {}: {why}\n", to.channel)),
                Err(error) => {
                    report.problems.push(format!("{} waits for {version}: {error}", to.channel));
                }
            }
        }
    }
    for at in 0..chain.len() {
        let obsolete = evidence.obsolete_releases(&chain[at], chain.get(at + 1), keep);
        let listing = &mut chain[at];
        listing.releases.retain(|offer| !obsolete.contains(&offer.version));
        done.extend(
            obsolete
                .iter()
                .map(|version| format!("{version} is removed from {}\n", listing.channel)),
        );
    }
    if done.is_empty() {
        return Ok(());
    }
    chain.iter().try_for_each(|listing| publisher.put_listing(listing))?;
    publisher.commit(clock::wall_clock_now()).await?;
    print_text(&done.concat()).map(drop)
}

async fn sign_and_publish(dir: &Path, settings: &RoutineSettings) -> Result<u8, CliError> {
    let (mut publisher, now) = (ChannelPublisher::open(dir)?, clock::wall_clock_now());
    let [.., online] = publisher.signatures()?;
    let age = now.duration_since(online.expires - online.lifetime).unsigned_abs();
    // Only now, because the new release may have taken packages from a pruned one.
    if publisher.drop_unlisted_content()? > 0 {
        publisher.commit(now).await?;
    } else if age > online.lifetime / RENEWALS_PER_LIFETIME {
        publisher.refresh_signatures(now).await?;
    }
    publish_channel(dir, &settings.publish, now).await
}
