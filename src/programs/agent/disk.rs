//! Saves the agent's state, and defers effects while the disk is full or read-only.
//!
//! An effect must not start before the state is on disk. While the state cannot be written, the
//! agent keeps running from memory but starts no effects.

use std::{path::PathBuf, time::Duration};

use lockkeeper_core::{
    cycle::{
        effect::{Effect, EffectId},
        state::{PhaseEffectStatus, PreparationTask, State},
        verdict::{Verdict, VerdictCode},
    },
    error::format_error_chain,
};
use lockkeeper_host::{
    mounts::mount_point,
    state_file::{self, StateFileError},
};
use tracing::{info, warn};

/// Delay between attempts to write the state to a full disk.
pub(super) const STATE_WRITE_RETRY_DELAY: Duration = Duration::from_secs(5);

/// Whether a step has changed the part of the state that must survive a restart.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum PersistentStateChange {
    Changed,
    Unchanged,
}

/// Writes the state file, and holds back effects until the write has succeeded.
#[derive(Debug)]
pub(super) struct StateFileWriter {
    path: PathBuf,
    problem: Option<Verdict>,
    deferred_effects: Vec<(EffectId, Effect)>,
}

impl StateFileWriter {
    pub fn new(path: PathBuf) -> Self {
        Self { path, problem: None, deferred_effects: Vec::new() }
    }

    /// Returns the `disk-full` verdict while the state cannot be written.
    pub fn disk_full_verdict(&self) -> Option<&Verdict> {
        self.problem.as_ref()
    }

    /// Writes `state` if it has changed, the last write failed, or the file is missing. A full disk
    /// is not an error: it sets [`Self::problem`].
    pub fn save(
        &mut self,
        state: &State,
        change: PersistentStateChange,
    ) -> Result<(), StateFileError> {
        if change == PersistentStateChange::Unchanged
            && self.problem.is_none()
            && self.path.exists()
        {
            return Ok(());
        }
        match state_file::write_state_file_in_place(&self.path, state) {
            Ok(()) => {
                if self.problem.take().is_some() {
                    info!("the agent's state can be written again");
                }
                // Reserve space for the other files in this directory, such as the local lock.
                if let Some(dir) = self.path.parent() {
                    state_file::reserve_emergency_disk_space(dir);
                }
                Ok(())
            }
            Err(error) if error.is_disk_full_or_read_only() => {
                if self.problem.is_none() {
                    let mount = mount_point(&self.path);
                    let text = format!(
                        "no new work is started on this machine: {}; free some disk space (df -h {})",
                        format_error_chain(&error),
                        mount.display()
                    );
                    warn!("{text}");
                    self.problem = Some(
                        Verdict::new(VerdictCode::DiskFull, text)
                            .with_start_time(state.entered.wall),
                    );
                }
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the effects that may start now, or none while the state is unsaved. Deferred effects
    /// come before the new ones, and are dropped if the state no longer waits for them.
    pub fn take_ready_effects(
        &mut self,
        state: &State,
        new_effects: Vec<(EffectId, Effect)>,
    ) -> Vec<(EffectId, Effect)> {
        if self.problem.is_some() {
            self.deferred_effects.extend(new_effects);
            return Vec::new();
        }
        let deferred = std::mem::take(&mut self.deferred_effects);
        deferred
            .into_iter()
            .filter(|(id, _)| is_effect_awaited(state, *id))
            .chain(new_effects)
            .collect()
    }
}

fn is_effect_awaited(state: &State, effect: EffectId) -> bool {
    let by_cycle = matches!(&state.task, PhaseEffectStatus::Running { id, .. } if *id == effect);
    by_cycle
        || match &state.preparation.task {
            PreparationTask::Idle => false,
            PreparationTask::Checking { id } | PreparationTask::Staging { id, .. } => *id == effect,
        }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use lockkeeper_core::time::{BootId, MonotonicTime, Now};

    use super::*;

    #[test]
    fn effects_are_deferred_on_a_full_disk_and_start_later_if_still_awaited() {
        let now = Now { wall: Timestamp::UNIX_EPOCH, mono: MonotonicTime(0) };
        let mut state = State::new("nonce".to_owned(), BootId("boot".to_owned()), now);
        state.task = PhaseEffectStatus::Running {
            id: EffectId(2),
            tries: 0,
            since: None,
            error: String::new(),
        };
        let dir = tempfile::tempdir().unwrap();
        let mut disk = StateFileWriter::new(dir.path().join("state.json"));
        // Every write to /dev/full fails with ENOSPC.
        std::os::unix::fs::symlink("/dev/full", dir.path().join("state.json.spare")).unwrap();
        disk.save(&state, PersistentStateChange::Changed).unwrap();
        let why = disk.disk_full_verdict().unwrap().text.clone();
        assert!(why.contains("No space left") && why.contains("free some disk space"), "{why}");
        let old = vec![(EffectId(1), Effect::Record)];
        assert_eq!(disk.take_ready_effects(&state, old), []);
        assert_eq!(disk.take_ready_effects(&state, vec![(EffectId(2), Effect::Release)]), []);

        disk.save(&state, PersistentStateChange::Unchanged).unwrap();
        assert_eq!(disk.disk_full_verdict(), None);
        assert_eq!(disk.take_ready_effects(&state, Vec::new()), [(EffectId(2), Effect::Release)]);
        assert_eq!(disk.take_ready_effects(&state, Vec::new()), []);
    }
}
