//! The conformance suite of what is done once.
//!
//! | case | what it proves |
//! |---|---|
//! | `one_of_many_callers_runs_the_work` | many nodes and tasks: one runs, all get its result |
//! | `a_late_caller_gets_the_recorded_result` | a fast job does not run twice because a peer's clock is late |
//! | `occurrences_do_not_block_each_other`, `occurrences_completed_together_are_all_recorded` | occurrences of one name |
//! | `old_occurrences_are_forgotten` | retention; what is forgotten runs again; the newest stay |
//! | `a_try_does_not_wait` | `try_run` |
//! | `the_next_waiter_runs_after_a_failure`, `the_next_waiter_runs_after_a_crash`, `the_next_waiter_runs_after_a_dropped_run` | execution is at least once |
//! | `a_runner_that_lost_its_entry_cannot_complete`, `a_paused_runner_cannot_complete` | completion is recorded at most once, and only by the runner |
//! | `waits_outlast_a_restart` | a restart of the service while one runs and others wait |
//! | `dropped_at_every_poll` | nothing is left in the way, and what was recorded stays so |
//! | `a_shutdown_waits_for_the_run` | the completion is recorded during a shutdown |
//! | `a_completion_over_lost_replies` | the record is found, or in doubt, but never made twice |
//! | `bad_names_and_results_are_refused` | typed errors, nothing left |

mod failing;
mod fault_injection;
mod occurrences;
mod running;

use std::convert::Infallible;

use bytes::Bytes;
use leasehold_core::{Completion, Coordinator, Once};
use tokio::sync::oneshot;

use super::table;
use crate::fixture::{soon, spawn};
use failing::{
    a_paused_runner_cannot_complete, a_runner_that_lost_its_entry_cannot_complete, dropped_at_every_poll,
    the_next_waiter_runs_after_a_crash, the_next_waiter_runs_after_a_dropped_run,
    the_next_waiter_runs_after_a_failure,
};
use fault_injection::{
    a_completion_over_lost_replies, a_shutdown_waits_for_the_run, waits_outlast_a_restart,
};
use occurrences::{
    occurrences_completed_together_are_all_recorded, occurrences_do_not_block_each_other,
    old_occurrences_are_forgotten,
};
use running::{
    a_late_caller_gets_the_recorded_result, a_try_does_not_wait, bad_names_and_results_are_refused,
    one_of_many_callers_runs_the_work,
};

table! {
    one_of_many_callers_runs_the_work {if conditional_writes}
    a_late_caller_gets_the_recorded_result {if conditional_writes}
    occurrences_do_not_block_each_other {if conditional_writes}
    occurrences_completed_together_are_all_recorded {if conditional_writes}
    old_occurrences_are_forgotten {if conditional_writes}
    a_try_does_not_wait {if conditional_writes}
    the_next_waiter_runs_after_a_failure {if conditional_writes}
    the_next_waiter_runs_after_a_crash {if conditional_writes}
    the_next_waiter_runs_after_a_dropped_run {if conditional_writes}
    a_runner_that_lost_its_entry_cannot_complete {if conditional_writes}
    a_paused_runner_cannot_complete {if conditional_writes}
    waits_outlast_a_restart {if conditional_writes}
    dropped_at_every_poll {if conditional_writes}
    a_shutdown_waits_for_the_run {if conditional_writes}
    a_completion_over_lost_replies {if conditional_writes}
    bad_names_and_results_are_refused {if conditional_writes}
}

type RunResult = Result<Completion, leasehold_core::Error>;

/// Runs work that cannot fail.
async fn run<R: Into<Bytes>>(once: &Once, work: impl Future<Output = R>) -> RunResult {
    match once.run(|_held| async { Ok::<_, Infallible>(work.await) }).await? {
        Ok(completion) => Ok(completion),
        Err(never) => match never {},
    }
}

/// Runs something that must be done already.
async fn expect_completed(once: &Once) -> Completion {
    let done = run::<Bytes>(once, async { panic!("it is done already") });
    let done = soon("the result is handed over", done).await.expect("done");
    assert!(!done.ran_here());
    assert_eq!(once.completion().await.expect("read").as_ref(), Some(&done));
    done
}

/// Begins to run `billing`, and goes on when it is told to, with what it is told.
struct Runner {
    begun: oneshot::Receiver<leasehold_core::Held>,
    finish: oneshot::Sender<&'static str>,
    running: tokio::task::JoinHandle<RunResult>,
}

impl Runner {
    fn start(node: &Coordinator) -> Self {
        let once = node.once("billing");
        let (begun, beginning) = oneshot::channel();
        let (go_on, going_on) = oneshot::channel::<&str>();
        let running = spawn(async move {
            let ran = once.run(|held| async move {
                let _ = begun.send(held);
                Ok::<_, Infallible>(going_on.await.expect("the case goes on"))
            });
            ran.await.map(|ran| match ran {
                Ok(done) => done,
                Err(never) => match never {},
            })
        });
        Self { begun: beginning, finish: go_on, running }
    }

    /// Waits until the work has begun.
    async fn wait_until_started(&mut self) -> leasehold_core::Held {
        soon("the work begins", &mut self.begun).await.expect("begun")
    }

    /// Lets the work end with this.
    async fn finish_with(self, with: &'static str) -> RunResult {
        let _ = self.finish.send(with);
        soon("the run ends", self.running).await.expect("no panic")
    }
}
