//! The steps of a worker that hold no lock: registers, barriers, latches, onces, groups.

use std::time::Duration;

use leasehold_core::backend::{KeyKind, Mode};
use leasehold_core::{Coordinator, Error, ErrorKind, OptionalExt};
use leasehold_history::{CANCELLED, Call, Outcome};
use leasehold_testkit::polls::poll_times;
use tokio::time::{sleep, timeout};

use crate::convergence::Wait;
use crate::simulation::{Simulation, path};
use crate::step::{BarrierStep, HoldEnd, RegisterStep};
use crate::worker::{Actor, lock_target};

/// The allowed errors of single requests.
const REQUEST_ERRORS: [ErrorKind; 2] = [ErrorKind::Unavailable, ErrorKind::Indeterminate];

/// Polls `future` up to `polls` times, or to completion with `None`.
async fn poll_at_most<T>(polls: Option<usize>, future: impl Future<Output = T>) -> Option<T> {
    match polls {
        Some(polls) => poll_times(future, polls, Duration::from_millis(20)).await,
        None => Some(future.await),
    }
}

impl Actor {
    pub(crate) async fn register_step(&self, coordinator: &Coordinator, step: RegisterStep) {
        let register = coordinator.register("r");
        let name = path(KeyKind::Register, "r").to_string();
        if let RegisterStep::Write = step {
            return self.write_register(coordinator, &name, None).await;
        }

        let op = self.recorder().invoke(Call::RegisterRead { register: name.clone() });
        let version = match register.read().await {
            Ok(value) => {
                let version = value.as_ref().map_or(0, |value| value.version);
                let value = value.map(|value| String::from_utf8_lossy(&value.value).into_owned());
                self.recorder().ok(op, Outcome::Register { version, value });
                version
            }
            Err(error) => return self.failed(op, &error),
        };

        if let RegisterStep::CompareAndSet = step {
            self.write_register(coordinator, &name, Some(version)).await;
        }
    }

    async fn write_register(&self, coordinator: &Coordinator, name: &str, if_version: Option<u64>) {
        let register = coordinator.register("r");
        let value = self.simulation.value().to_string();
        let call = Call::RegisterWrite { register: name.to_owned(), value: value.clone(), if_version };
        let op = self.recorder().invoke(call);
        let written = match if_version {
            Some(version) => register.compare_and_set(version, value).await.optional(),
            None => register.write(value).await.map(Some),
        };
        match written {
            Ok(Some(version)) => self.recorder().ok(op, Outcome::Written { version }),
            Ok(None) => self.recorder().ok(op, Outcome::VersionDiffers),
            Err(error) if error.kind() == ErrorKind::Indeterminate => {
                self.simulation.log.count("indeterminate");
                self.recorder().info(op, "Indeterminate");
            }
            Err(error) => self.failed(op, &error),
        }
    }

    pub(crate) async fn count_step(&self, coordinator: &Coordinator, amount: i64, polls: Option<usize>) {
        let counter = coordinator.counter("c");
        if amount == 0 {
            if let Err(error) = counter.read().await {
                self.check_error(&error, &[ErrorKind::Unavailable]);
            }
            return;
        }

        // Undone below once the outcome is known.
        self.simulation.tallies().perhaps_added += amount;
        match poll_at_most(polls, counter.add(amount)).await {
            None => self.simulation.log.count("dropped"),
            Some(Ok(_)) => {
                let mut tallies = self.simulation.tallies();
                tallies.perhaps_added -= amount;
                tallies.added += amount;
            }
            Some(Err(error)) => {
                if error.kind() != ErrorKind::Indeterminate {
                    self.simulation.tallies().perhaps_added -= amount;
                }
                self.check_error(&error, &REQUEST_ERRORS);
            }
        }
    }

    pub(crate) async fn take_count_step(&self, coordinator: &Coordinator) {
        let register = coordinator.register("c");
        let seen = match register.read().await {
            Ok(Some(seen)) => seen,
            Ok(None) => return,
            Err(error) => return self.check_error(&error, &[ErrorKind::Unavailable]),
        };
        let number: i64 = String::from_utf8_lossy(&seen.value).parse().expect("a number");

        // Undone below once the outcome is known.
        self.simulation.tallies().perhaps_taken += number;
        let outcome = register.compare_and_delete(seen.version).await;
        if !outcome.as_ref().is_err_and(|error| error.kind() == ErrorKind::Indeterminate) {
            self.simulation.tallies().perhaps_taken -= number;
        }

        match outcome {
            Ok(()) => {
                self.simulation.tallies().taken += number;
                self.simulation.log.count("counter_deleted");
            }
            Err(error) if error.kind() == ErrorKind::Conflict => {}
            Err(error) => self.check_error(&error, &REQUEST_ERRORS),
        }
    }

    pub(crate) async fn barrier_step(&self, coordinator: &Coordinator, step: BarrierStep) {
        let barrier = coordinator.barrier("b");
        let done = match step {
            BarrierStep::Set => barrier.set().await,
            BarrierStep::Lift => barrier.lift().await,
            BarrierStep::Wait(time) => {
                let path = path(KeyKind::Barrier, "b");
                let _wait = self.waits(Wait::Register { path, open: "lifted", is_open_if_absent: true });
                barrier.wait_for(Duration::from_millis(time)).await.optional().map(drop)
            }
        };
        if let Err(error) = done {
            self.check_error(&error, &REQUEST_ERRORS);
        }
    }

    pub(crate) async fn latch_step(
        &self,
        coordinator: &Coordinator,
        wait: Option<u64>,
        polls: Option<usize>,
    ) {
        const COUNT: u32 = 4;
        let latch = coordinator.latch("l", COUNT);

        if let Some(time) = wait {
            let path = path(KeyKind::Latch, "l");
            let _wait = self.waits(Wait::Register { path, open: "left=0", is_open_if_absent: false });
            match poll_at_most(polls, latch.wait_for(Duration::from_millis(time))).await {
                Some(Ok(())) => {
                    let counted = self.simulation.tallies().counted_down;
                    if counted < COUNT.into() && !self.simulation.is_forgotten(KeyKind::Latch, "l") {
                        self.violated("Latch", format_args!("passed after {counted}"));
                    }
                    self.simulation.log.count("latch_passed");
                }
                None => {}
                Some(Err(error)) if error.kind() == ErrorKind::TimedOut => {}
                Some(Err(error)) => self.check_error(&error, &REQUEST_ERRORS),
            }
            return;
        }

        self.simulation.tallies().counted_down += 1;
        match poll_at_most(polls, latch.count_down()).await {
            None => self.simulation.log.count("dropped"),
            Some(Ok(_)) => {}
            Some(Err(error)) => {
                if error.kind() != ErrorKind::Indeterminate {
                    self.simulation.tallies().counted_down -= 1;
                }
                self.check_error(&error, &REQUEST_ERRORS);
            }
        }
    }

    pub(crate) async fn once_step(
        &self,
        coordinator: &Coordinator,
        occurrence: u64,
        work: u64,
        polls: Option<usize>,
    ) {
        let once = coordinator.once("o").occurrence(occurrence.to_string());
        let result = self.simulation.value().to_string();
        let run = once.run(|_held| async move {
            sleep(Duration::from_millis(work)).await;
            Ok::<_, Error>(result)
        });

        match poll_at_most(polls, run).await {
            None => self.simulation.log.count("dropped"),
            Some(Ok(Ok(completion))) => {
                self.simulation.log.count("once_completed");
                if self.simulation.is_forgotten(KeyKind::Once, &format!("o/{occurrence}")) {
                    return;
                }

                let mut tallies = self.simulation.tallies();
                let here = tallies.completed_here.entry(occurrence).or_default();
                *here += usize::from(completion.ran_here());
                let twice = *here > 1;
                let result = completion.result().to_vec();
                let recorded = tallies.completed.entry(occurrence).or_insert_with(|| result.clone());
                if twice || *recorded != result {
                    self.violated("Once", format_args!("{occurrence} ran twice: {recorded:?}, {result:?}"));
                }
            }
            Some(Ok(Err(error))) => self.check_error(&error, &[]),
            Some(Err(error)) => {
                self.check_error(
                    &error,
                    &[ErrorKind::Unavailable, ErrorKind::Indeterminate, ErrorKind::Lost],
                );
            }
        }
    }

    pub(crate) async fn join_step(
        &self,
        coordinator: &Coordinator,
        stay: u64,
        end: HoldEnd,
        polls: Option<usize>,
    ) {
        let group = coordinator.group("g");
        let place = lock_target(KeyKind::Group, "g", Mode::Shared);
        let op = self.recorder().invoke_acquire(&place, false);
        let membership = match poll_at_most(polls, group.join("member")).await {
            None => {
                self.simulation.log.count("dropped");
                return self.recorder().info(op, CANCELLED);
            }
            Some(Ok(membership)) => membership,
            Some(Err(error)) => return self.failed(op, &error),
        };
        self.granted(op, &place, &membership);

        if let Err(error) = membership.set_value("changed").await {
            self.check_error(&error, &[ErrorKind::Lost]);
        }

        match group.members().await {
            Ok(members) => {
                let is_in = members.iter().any(|member| member.id() == membership.id());
                if !is_in && membership.is_held() {
                    self.simulation.log.count("member_unseen");
                }
            }
            Err(error) => self.check_error(&error, &[ErrorKind::Unavailable]),
        }

        sleep(Duration::from_millis(stay)).await;
        self.end((op, membership), &place, end).await;
    }

    pub(crate) async fn persistent_membership_step(
        &self,
        coordinator: &Coordinator,
        time: u64,
        polls: Option<usize>,
    ) {
        match poll_at_most(polls, coordinator.group("g").join_persistent("member")).await {
            None => self.simulation.log.count("dropped"),
            Some(Err(error)) => self.check_error(&error, &[ErrorKind::Unavailable]),
            Some(Ok(staying)) => {
                sleep(Duration::from_millis(time)).await;
                if staying.release().await.is_ok() {
                    self.simulation.log.count("left_group");
                }
            }
        }
    }

    /// Checks the counter's value against the additions and deletions.
    pub(crate) async fn check_counter(simulation: &Simulation, coordinator: &Coordinator) {
        let value = match coordinator.counter("c").read().await {
            Ok(value) => value,
            Err(error) => {
                return simulation
                    .log
                    .record_violation("L2", format_args!("the counter cannot be read: {error}"));
            }
        };

        let tallies = simulation.tallies();
        let known = tallies.added - tallies.taken;
        let least = known - tallies.perhaps_taken;
        let most = known + tallies.perhaps_added;
        if !(least..=most).contains(&value) && !simulation.is_forgotten(KeyKind::Register, "c") {
            simulation.log.record_violation(
                "Counter",
                format_args!("the value is {value}, but between {least} and {most} was added"),
            );
        }
    }

    pub(crate) async fn double_barrier_step(
        &self,
        coordinator: &Coordinator,
        acquire_timeout: u64,
        polls: Option<usize>,
    ) {
        const PARTIES: u32 = 2;
        let barrier = coordinator.double_barrier("d", PARTIES);
        let time = Duration::from_millis(acquire_timeout);
        let overlaps = || self.simulation.exclusion.overlaps(path(KeyKind::DoubleBarrier, "d").as_str());
        let overlaps_before = overlaps();

        let entered = timeout(time, poll_at_most(polls, barrier.enter())).await;
        let inside = match entered {
            Ok(Some(Ok(inside))) => inside,
            Ok(Some(Err(error))) => {
                return self
                    .check_error(&error, &[ErrorKind::Lost, ErrorKind::PeerLost, ErrorKind::Unavailable]);
            }
            Ok(None) | Err(_) => return self.simulation.log.count("dropped"),
        };
        self.simulation.log.count("double_barrier_passed");

        // This party's entry must have existed together with another entry.
        if overlaps() == overlaps_before {
            self.violated("Barrier", format_args!("alone inside"));
        }

        sleep(Duration::from_millis(acquire_timeout % 50)).await;
        match timeout(time, inside.leave()).await {
            Ok(Ok(())) => self.simulation.log.count("double_barrier_left"),
            Ok(Err(error)) => self.check_error(&error, &[ErrorKind::Lost, ErrorKind::PeerLost]),
            Err(_) => self.simulation.log.count("dropped"),
        }
    }
}
