//! Refreshing our own package lists from the system's sources, with the system's keys.
//!
//! What packages may come from must answer and be trusted: with a part of the lists missing, an old set
//! could look like the newest one. An archive that nothing is wanted from is not waited for.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    time::Duration,
};

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use super::{
    AptError, accepted, apt_get, config, durable,
    entries::{self, Entry},
    hints, sources,
    targets::{self, Known, Target},
};
use crate::{
    adapters::{
        clock,
        command::{Command, Finished},
        layout::Layout,
        packages::lack::mount_point,
        state_file,
    },
    core::{
        cycle::verdict::{Verdict, Word},
        packages::choice::Rules,
    },
};

/// A source that is silent for less is not worth a word; one that was never heard for longer is not waited
/// for any more.
const PATIENCE: SignedDuration = SignedDuration::from_hours(24);

/// The two refreshes of a check. Whoever asked for it waits for half an hour.
const LIMIT: Duration = Duration::from_secs(12 * 60);

/// Refreshes the private lists.
pub async fn refresh(layout: &Layout, rules: &Rules) -> Result<(), AptError> {
    for folder in [layout.lists(), layout.no_archives()] {
        durable::folder(&folder)?;
    }
    // Sources that cannot be read have none; the refresh says why.
    let sources = targets::all(layout).await.unwrap_or_default();
    config::write(layout, &sources).await?;
    let first = update(layout, command(layout)).await?;
    if first.status.success() {
        return state_file::remove(&path(layout)).map_err(AptError::from);
    }
    let silent = Silent::seen(layout, &sources, &first)?;
    let accepted = accepted::take_over(layout, &sources, &first.stderr).await?;
    // Where the sources cannot be read, that is what is wrong.
    let known = targets::known(layout).await.unwrap_or_default();
    let drop = silent.not_needed(&sources, &known, rules);
    let hook_failed = first.stderr.contains("APT::Update::Pre-Invoke");
    if drop.is_empty() && !accepted && !hook_failed {
        silent.write(layout)?;
        return Err(failed(layout, &first).await);
    }
    // The hooks have run; what is wrong with them is nothing to the lists.
    config::without_hooks(layout)?;
    let again = entries::without(layout, &drop, command(layout)).await?;
    let second = update(layout, again).await?;
    entries::forget(layout)?;
    if second.status.success() {
        return silent.only(&drop).write(layout);
    }
    silent.write(layout)?;
    Err(failed(layout, &second).await)
}

fn command(layout: &Layout) -> Command {
    apt_get::with_our_lists(layout, "apt-get")
        // Lists are kept compressed: a tenth of the space.
        .args(["-o", "Acquire::GzipIndexes=true"])
        // Nothing is resolved yet: what follows reads the lists for itself.
        .args(["-o", "pkgCacheFile::Generate=false"])
}

async fn update(layout: &Layout, apt_get: Command) -> Result<Finished, AptError> {
    let update = apt_get.args(["-q", "--error-on=any", "update"]).online().within(LIMIT);
    let done = update.finish().await?;
    if !done.status.success() && done.said().contains("No space left on device") {
        return Err(AptError::Full { mount: mount_point(&layout.lists()) });
    }
    Ok(done)
}

async fn failed(layout: &Layout, done: &Finished) -> AptError {
    let said = sources::complaint(done.said());
    let hints = hints::about(layout, done.said()).await;
    AptError::Sources([vec![said], hints].concat().join("; "))
}

/// The sources that did not answer, or are not to be trusted, while others are.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Silent {
    schema: u32,
    sources: BTreeMap<String, Silence>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Silence {
    since: Timestamp,
    entry: Entry,
    why: String,
}

const SCHEMA: u32 = 1;

fn path(layout: &Layout) -> PathBuf {
    layout.state().join("silent-sources.json")
}

impl Silent {
    /// Those that a refresh has complained of, each with the time when that began.
    fn seen(layout: &Layout, sources: &[Target], done: &Finished) -> Result<Self, AptError> {
        let before: Self = state_file::read(&path(layout), SCHEMA)?.unwrap_or_default();
        let now = clock::wall();
        let said = format!("{}\n{}", done.stderr, done.stdout);
        let silence = |target: &Target| {
            let why = complaint(&said, target)?;
            let since = before.sources.get(&target.base).map_or(now, |known| known.since);
            let silence = Silence { since: since.min(now), entry: target.entry.clone(), why };
            Some((target.base.clone(), silence))
        };
        Ok(Self { schema: SCHEMA, sources: sources.iter().filter_map(silence).collect() })
    }

    /// The entries of sources that the refresh can do without: nothing of them is wanted, or nobody has
    /// ever heard of them, for a day.
    fn not_needed(&self, sources: &[Target], known: &Known, rules: &Rules) -> BTreeSet<Entry> {
        let needed = |target: &Target| {
            if target.base.starts_with("cdrom:") {
                return false;
            }
            match known.get(&(target.base.clone(), target.component.clone())) {
                Some(release) => rules.wants(release),
                None => !self.sources.get(&target.base).is_some_and(Silence::is_long),
            }
        };
        let (needed, others): (Vec<_>, Vec<_>) = sources.iter().partition(|target| needed(target));
        let needed: BTreeSet<&Entry> = needed.into_iter().map(|target| &target.entry).collect();
        let others = others.into_iter().map(|target| &target.entry);
        others.filter(|entry| !needed.contains(entry)).cloned().collect()
    }

    fn only(mut self, entries: &BTreeSet<Entry>) -> Self {
        self.sources.retain(|base, silence| {
            entries.contains(&silence.entry) && !base.starts_with("cdrom:")
        });
        self
    }

    fn write(self, layout: &Layout) -> Result<(), AptError> {
        if self.sources.is_empty() {
            return Ok(state_file::remove(&path(layout))?);
        }
        Ok(state_file::write(&path(layout), &self)?)
    }
}

impl Silence {
    fn is_long(&self) -> bool {
        clock::wall().duration_since(self.since) > PATIENCE
    }
}

/// What apt says of a source, if it complains of it.
fn complaint(said: &str, target: &Target) -> Option<String> {
    let mut lines = said.lines();
    while let Some(line) = lines.next() {
        if line.starts_with("E: ") && target.is_named_in(line) {
            return Some(sources::complaint(line));
        }
        if line.starts_with("Err:") && target.is_named_in(line) {
            let reason = lines.next().unwrap_or_default().trim();
            return Some(format!("{}: {reason}", target.name));
        }
    }
    None
}

/// What people should know of sources that updates go on without.
#[must_use]
pub fn notes(layout: &Layout) -> Vec<Verdict> {
    let silent: Silent = state_file::read(&path(layout), SCHEMA).ok().flatten().unwrap_or_default();
    let long = silent.sources.values().filter(|silence| silence.is_long());
    let note = |Silence { since, entry: (file, _), why }: &Silence| {
        let text = format!(
            "a source of packages is skipped, and updates go on without it: {why}: fix it, or remove \
             it from {file}"
        );
        Verdict::new(Word::SourceSilent, text).since(*since)
    };
    long.map(note).collect()
}
