//! The update check: gathers what canaries and the channel allow, and asks the executor for a plan.

use std::time::Duration;

use lockkeeper_api::{JsonOrEmpty, executor::UpdateCheckReport};
use lockkeeper_core::{
    cycle::{
        event::{EffectOutcome, Event, RecheckHint},
        verdict::VerdictCode,
    },
    error::format_error_chain,
};
use lockkeeper_host::{clock, layout};
use tracing::warn;

use super::{
    channel, container_images,
    context::{EffectContext, EffectResult, LastUpdateResult},
    error::EffectError,
    staging::StagingContents,
};
use crate::{
    canary,
    executor_calls::{ExecutorCallError, call_with_timeout, parse_executor_response},
    history::PackageNews,
    input::DriverInput,
    notes::CheckNotes,
    published_channels, review,
};

/// Timeout for an update check, long enough to download all package lists from a slow mirror.
const UPDATE_CHECK_TIMEOUT: Duration = Duration::from_mins(30);

pub(super) async fn check_for_updates(
    mut context: EffectContext,
    last: LastUpdateResult,
    staged: Option<StagingContents>,
    only: Vec<String>,
    pull_wait: Duration,
) -> EffectResult {
    if let Err(why) = context.scan_unfinished_packages().await {
        warn!("cannot check for half-installed packages: {}", format_error_chain(&why));
    }
    context.send_installed_packages().await;
    let look = async {
        if last == LastUpdateResult::Good {
            context.look_at_services().await;
        }
    };
    // Together, because each call takes 25 seconds to fail if the executor cannot start.
    tokio::join!(review::send_review(&context.bus, &context.inputs), look);
    if let Some(metered) = context.defer_download_if_metered().await {
        return Ok(metered);
    }
    context.publish_canary_versions_or_log(last).await;
    if let Err(why) = context.hand_quarantine_to_executor().await {
        warn!("cannot pass the quarantine to the executor: {}", format_error_chain(&why));
    }
    let (soaked, no_canary_verdict) =
        canary::load_soaked_versions(&context.store, &context.settings.canary, &context.state_dir)
            .await?
            .unzip();
    let verified = JsonOrEmpty::new(soaked.as_ref())?;
    let executor = context.executor_proxy().await?;
    let (paced, fetch_error) = match channel::fetch_channel_if_followed(&context, &executor).await {
        Ok(paced) => (paced, None),
        Err(why) => (None, Some(why)),
    };
    let paced = JsonOrEmpty::new(paced.as_ref())?;
    // An executor from before an upgrade has only the first method.
    let call = async {
        if only.is_empty() {
            return executor.check_for_updates(verified, paced).await;
        }
        executor
            .check_for_named_updates(verified, paced, only.iter().map(String::as_str).collect())
            .await
    };
    let response = match call_with_timeout(UPDATE_CHECK_TIMEOUT, call).await {
        Ok(response) => response,
        Err(error) => return Err(update_check_error(error, fetch_error)),
    };
    let UpdateCheckReport {
        plan,
        needs_staging,
        check_again_at,
        kept_back,
        esm_fixes,
        reboot,
        choice,
        stale,
        release,
        notes,
        none_installed,
        named,
        superseded,
        installed: _,
        quarantined,
    } = parse_executor_response(&response)?;
    if let Some(named) = named {
        let _ = context.inputs.send(DriverInput::Event(Event::NamesMatched(named)));
    }
    if none_installed {
        return Ok(EffectOutcome::NotInstalled);
    }
    let source_broken = notes.iter().any(|note| note.has_code(VerdictCode::SourceSilent));
    let lacks_security_source =
        notes.iter().any(|note| note.has_code(VerdictCode::NoSecuritySource));
    context.send_package_news(PackageNews::Available(plan.clone(), kept_back.clone()));
    context.send_package_news(PackageNews::Esm(esm_fixes));
    match staged {
        Some(staged) if needs_staging && staged.is_of(plan.as_ref()) => {
            let _ = context.inputs.send(DriverInput::Event(Event::StageDeleted));
        }
        Some(staged) => staged.send_findings(&context, &executor).await,
        None => {}
    }
    context.send_stale_process_report(stale);
    context.omaha.report_channel_check(context.settings.channel.as_ref(), release.as_ref());
    let (channel, again) =
        channel::complete_channel_report(&context, release, fetch_error.as_ref());
    let published = published_channels::verdicts(clock::wall_clock_now());
    let notes = notes.into_iter().chain(no_canary_verdict.flatten()).chain(published).collect();
    let _ = context.inputs.send(DriverInput::CheckNotes(Box::new(CheckNotes {
        notes,
        channel,
        of_stage: None,
    })));
    let compared = Event::QuarantineCompared { superseded, installed: quarantined };
    let _ = context.inputs.send(DriverInput::Event(compared));
    container_images::pull_container_images(&context, executor, pull_wait).await;
    Ok(EffectOutcome::Checked {
        plan,
        kept_back,
        reboot,
        choice,
        again: RecheckHint {
            source_broken: source_broken || again.source_broken,
            lacks_security_source,
            at: again.at.or(check_again_at),
            ..again
        },
    })
}

/// Builds the error for a failed update check. `fetch_error` is set if fetching the release channel
/// had already failed before the check.
fn update_check_error(error: ExecutorCallError, fetch_error: Option<EffectError>) -> EffectError {
    let error = layout::detect_state_dir_symlink()
        .map_or(EffectError::Call(error), EffectError::StateIsLink);
    match fetch_error {
        // Report the fetch error first: the executor only failed because the fetched files are
        // missing.
        Some(cause) if !format_error_chain(&error).contains(&format_error_chain(&cause)) => {
            EffectError::ChannelNotFetched { cause: Box::new(cause), then: Box::new(error) }
        }
        Some(_) | None => error,
    }
}
