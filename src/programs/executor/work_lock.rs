//! A mutex whose background holders can be cancelled, so that an update cycle never waits for a
//! download.
//!
//! A D-Bus method keeps running after its caller has timed out or died, so only the executor can
//! cancel it.

use std::future::Future;

use lockkeeper_api::error::Error;
use tokio::sync::{Mutex, MutexGuard, Notify};

/// Serialises work on one resource. The steps of an update cycle preempt background work.
#[derive(Debug, Default)]
pub(super) struct WorkLock {
    mutex: Mutex<()>,
    cancel: Notify,
}

impl WorkLock {
    /// Takes the lock after all earlier work has finished, without cancelling any.
    pub(super) async fn lock(&self) -> MutexGuard<'_, ()> {
        self.mutex.lock().await
    }

    pub(super) fn try_lock(&self) -> Option<MutexGuard<'_, ()>> {
        self.mutex.try_lock().ok()
    }

    /// Cancels all running and waiting background work, and takes the lock. The mutex is fair, so background work
    /// that arrives later waits for this caller.
    pub(super) async fn preempt(&self) -> MutexGuard<'_, ()> {
        self.cancel.notify_waiters();
        self.lock().await
    }

    /// Runs `work` under the lock, until it ends or [`Self::preempt`] drops it. So `work` must survive an
    /// interruption at any `await`. After an interruption, `clean_up` runs before the lock is released.
    pub(super) async fn run_until_preempted<T>(
        &self,
        work: impl Future<Output = Result<T, Error>>,
        clean_up: impl Future<Output = ()>,
    ) -> Result<T, Error> {
        let error = || {
            Error::Failed(
                "cancelled for an update or reboot of this machine, or for a full disk".to_owned(),
            )
        };
        let mut cancelled = std::pin::pin!(self.cancel.notified());
        let _guard = tokio::select! {
            biased;
            () = &mut cancelled => return Err(error()),
            guard = self.lock() => guard,
        };
        tokio::select! {
            biased;
            () = cancelled => {}
            result = work => return result,
        }
        clean_up.await;
        Err(error())
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::RefCell, future::pending};

    use tokio::task::yield_now;

    use super::*;

    #[tokio::test]
    async fn a_cycle_cancels_running_and_waiting_work_and_starts_after_the_clean_up() {
        let (lock, log) = (WorkLock::default(), RefCell::new(Vec::new()));
        let note = async |event| {
            yield_now().await;
            log.borrow_mut().push(event);
        };
        let endless = pending::<Result<(), Error>>;
        let (running, waiting, (), later) = tokio::join!(
            lock.run_until_preempted(endless(), note("running work is cleaned up")),
            lock.run_until_preempted(endless(), note("waiting work is cleaned up")),
            async {
                let _guard = lock.preempt().await;
                note("cycle").await;
            },
            lock.run_until_preempted(
                async { Ok(log.borrow().len()) },
                note("later work is cleaned up")
            ),
        );
        assert!(running.is_err() && waiting.is_err());
        assert_eq!(later.unwrap(), 2);
        assert_eq!(log.take(), ["running work is cleaned up", "cycle"]);
    }
}
