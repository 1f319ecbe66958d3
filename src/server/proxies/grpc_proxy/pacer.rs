//! Spreads a burst of tasks over several rounds of the scheduler.
//!
//! The scheduler runs tasks in the order of their wakeups. A call needs several wakeups, and after
//! each one it would wait for a step of every task of the burst.

use norn_knobs::Knob;

use crate::platform::runtime::sync::Semaphore;
use crate::platform::runtime::task;

/// Number of tasks that pass in one round. With fewer, each would have its own write to a socket.
const TASKS_PER_ROUND: Knob<usize> = Knob::new(16, 1..=3);

pub(crate) struct Pacer(Semaphore);

impl Default for Pacer {
    fn default() -> Pacer {
        Pacer(Semaphore::new(TASKS_PER_ROUND.get()))
    }
}

impl Pacer {
    /// Waits for the caller's round. Callers pass in the order of their arrival.
    pub(crate) async fn pass(&self) {
        let _permit = self.0.acquire().await.expect("the semaphore is never closed");

        task::yield_now().await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::rc::Rc;

    use super::*;

    #[tokio::test]
    async fn later_task_does_not_wait_for_a_burst() {
        const BURST: usize = 2_000;
        const WAKEUPS: usize = 5;

        let tasks = tokio::task::LocalSet::new();
        let pacer = Rc::new(Pacer::default());
        let passed = Rc::new(Cell::new(0));
        for _ in 0..BURST {
            let (pacer, passed) = (Rc::clone(&pacer), Rc::clone(&passed));
            tasks.spawn_local(async move {
                pacer.pass().await;
                passed.set(passed.get() + 1);
            });
        }

        let seen = Rc::clone(&passed);
        let call = tasks.spawn_local(async move {
            for _ in 0..WAKEUPS {
                task::yield_now().await;
            }
            seen.get()
        });

        let passed_before_call = tasks.run_until(call).await.unwrap();
        assert!(passed_before_call < BURST / 10, "{passed_before_call}");

        tasks.await;
        assert_eq!(passed.get(), BURST);
    }
}
