//! The listing and the steering of schedules. An operator only reads and updates the state.

use futures_util::stream::{self, StreamExt, TryStreamExt};

use super::encoding::{decode_state, is_unreadable_state, read_state};
use super::info::{ScheduleInfo, has_lost_runner};
use super::run::Skipped;
use super::state::State;
use super::timetable::Timetable;
use super::wall_time::WallTime;
use crate::admin::{Admin, Recipe, Stored};
use crate::client::key_handle::KeyHandle;
use crate::client::register::record::RegisterRecord;
use crate::client::register::write::Update;
use crate::contract::key_path::KeyKind;
use crate::contract::session::VersionedValue;
use crate::error::{Error, ErrorKind};

/// The number of schedules that a listing reads at once.
const CONCURRENT_READS: usize = 16;

impl Admin {
    /// Describes the [schedules](crate::Schedule) with a name that starts with `prefix`, sorted by
    /// name. Needs only the right to read.
    ///
    /// The call reads the state and the queue of each schedule.
    ///
    /// ```
    /// # use leasehold_core::{Coordinator, Error};
    /// # async fn example(coordinator: Coordinator) -> Result<(), Error> {
    /// for job in coordinator.admin().schedules("").await? {
    ///     if job.is_overdue() || job.is_failing() {
    ///         println!("{} is {}, after {} failures", job.name, job.state, job.failures);
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Same as [`Admin::contenders`]. An unreadable state is listed, and is no error.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn schedules(&self, prefix: impl AsRef<str>) -> Result<Vec<ScheduleInfo>, Error> {
        let names = self.stored(Stored::Schedule, prefix).await?;
        let reads = stream::iter(names).map(|name| self.schedule(name));

        let schedules: Vec<_> = reads.buffered(CONCURRENT_READS).try_collect().await?;
        Ok(schedules.into_iter().flatten().collect())
    }

    /// Describes the schedule `name`. Returns `None` if no replica has ever led it, or after its
    /// deletion.
    ///
    /// # Errors
    /// Same as [`Admin::schedules`].
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn schedule(&self, name: impl AsRef<str>) -> Result<Option<ScheduleInfo>, Error> {
        const OPERATION: &str = "schedule";
        let name = name.as_ref();
        let register = self.schedule_register(name);

        let mut earlier = None;
        loop {
            let state = read_state(&register, OPERATION).await;
            let replicas = self.contenders(Recipe::Schedule, name).await?;
            let state = match state {
                Ok(Some(state)) => state,
                Ok(None) => return Ok(None),
                Err(error) if is_unreadable_state(&error) => {
                    return Ok(Some(ScheduleInfo::unreadable(name, error.detail(), replicas)));
                }
                Err(error) => return Err(error),
            };

            // The runner may have finished and left between the two reads.
            if has_lost_runner(&state, &replicas) && earlier.as_ref() != Some(&state.current) {
                earlier = Some(state.current);
                continue;
            }
            return Ok(Some(ScheduleInfo::new(name, state, replicas, WallTime::now(&register))));
        }
    }

    /// Requests a run of the schedule `name`, and returns without waiting for the run.
    ///
    /// The leader starts an extra occurrence at once, also during a pause. If an occurrence waits
    /// for a retry, this retry starts instead. A run in progress finishes first. The request is
    /// stored, so it also waits for a replica. Several requests before the start give a single run.
    ///
    /// # Errors
    /// - [`ErrorKind::NotFound`] if no replica has ever led the schedule, or after its deletion.
    /// - [`ErrorKind::Corrupt`] if the state is damaged, or has a newer format.
    /// - The errors of [`Register::update`](crate::Register::update).
    ///
    /// # Cancel safety
    /// Once polled, the change may be applied even if the future is dropped.
    pub async fn run_now(&self, name: impl AsRef<str>) -> Result<(), Error> {
        self.change_schedule("run_now", name.as_ref(), |state, now| {
            state.requested_at.get_or_insert(now);
            Ok(())
        })
        .await
    }

    /// Pauses the schedule `name`.
    ///
    /// A run in progress finishes. Then no occurrence and no retry starts, except by
    /// [`Admin::run_now`]. If the run in progress is stopped, it waits for the end of the pause
    /// too, even if it was requested. The pause outlives all replicas.
    ///
    /// # Errors
    /// Same as [`Admin::run_now`].
    ///
    /// # Cancel safety
    /// Same as [`Admin::run_now`].
    pub async fn pause(&self, name: impl AsRef<str>) -> Result<(), Error> {
        self.change_schedule("pause", name.as_ref(), |state, _| {
            state.pause();
            Ok(())
        })
        .await
    }

    /// Ends the pause of the schedule `name`.
    ///
    /// The leader then [catches up](crate::Schedule::catch_up), as after an outage.
    /// [`Admin::resume_skipping`] drops the missed runs instead.
    ///
    /// # Errors
    /// Same as [`Admin::run_now`].
    ///
    /// # Cancel safety
    /// Same as [`Admin::run_now`].
    pub async fn resume(&self, name: impl AsRef<str>) -> Result<(), Error> {
        self.change_schedule("resume", name.as_ref(), |state, now| {
            state.resume(now);
            Ok(())
        })
        .await
    }

    /// Calls off the waiting runs of the schedule `name`, and ends its pause, if any. Returns the
    /// range of the skipped due times, or `None` if no run was waiting.
    ///
    /// The call drops the occurrences that are due by the caller's clock, a waiting retry, and a
    /// request of [`Admin::run_now`]. The [listing](ScheduleInfo::last_skip) shows the skip. The
    /// job does not become failing, and no [hook](crate::Schedule::on_skip) is called.
    ///
    /// **A run in progress is not dropped**, and keeps its retries. To call it off, pause the job,
    /// [ask](Admin::ask_to_release) its runner to stop, and wait until the state is
    /// [`Paused`](crate::schedule::ScheduleState::Paused).
    ///
    /// # Errors
    /// Same as [`Admin::run_now`]. [`ErrorKind::InvalidConfig`] if the caller cannot read the job's
    /// timetable, because it lacks the feature `cron` or the time zone. The pause then stays.
    ///
    /// # Cancel safety
    /// Same as [`Admin::run_now`].
    pub async fn resume_skipping(&self, name: impl AsRef<str>) -> Result<Option<Skipped>, Error> {
        const OPERATION: &str = "resume_skipping";
        let name = name.as_ref();
        let register = self.schedule_register(name);

        // Only a successor records a lost runner, and there may be none.
        let earlier = read_state(&register, OPERATION).await?;
        let replicas = self.contenders(Recipe::Schedule, name).await?;
        let with_lost_runner = earlier.filter(|state| has_lost_runner(state, &replicas));

        self.change_schedule(OPERATION, name, |state, now| {
            let Some(timetable) = Timetable::parse(&state.timetable) else {
                let detail = format!(
                    "nothing was changed, because this process cannot read the timetable {:?}; it needs \
                     the tzdata package and leasehold's cron feature",
                    state.timetable
                );
                return Err(register.error(ErrorKind::InvalidConfig, OPERATION, &detail));
            };

            if with_lost_runner.as_ref().is_some_and(|earlier| earlier.current == state.current) {
                state.lose_runner(now, now);
            }
            let skipped = state.call_off(&timetable, now);
            state.resume(now);
            Ok(skipped.map(Skipped::from))
        })
        .await
    }

    /// Deletes the state of a schedule that is no longer deployed, or an unreadable state. Returns
    /// `false` if there was no state.
    ///
    /// A replica that runs the job afterwards starts afresh, as in a first deploy.
    ///
    /// # Errors
    /// Same as [`Register::delete`](crate::Register::delete). [`ErrorKind::InUse`] if the state is
    /// readable, and the job has a living replica.
    ///
    /// # Cancel safety
    /// Same as [`Register::delete`](crate::Register::delete).
    pub async fn delete_schedule(&self, name: impl AsRef<str>) -> Result<bool, Error> {
        const OPERATION: &str = "delete_schedule";
        let name = name.as_ref();
        let register = &self.schedule_register(name);

        let check = async |stored: Option<VersionedValue>| {
            let value = RegisterRecord::decode(stored.as_ref()).and_then(|record| record.value);
            let is_readable = value.is_some_and(|value| State::decode(&value).is_ok());
            if !is_readable {
                return Ok(());
            }

            let replicas = self.contenders(Recipe::Schedule, name).await?;
            if !replicas.is_empty() {
                let detail = "the schedule has live replicas; stop them first, or pause it instead";
                return Err(register.error(ErrorKind::InUse, OPERATION, detail));
            }
            Ok(())
        };

        register.delete_record(OPERATION, check).await
    }

    async fn change_schedule<T>(
        &self,
        operation: &'static str,
        name: &str,
        change: impl Fn(&mut State, WallTime) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let register = self.schedule_register(name);
        let compute = |stored: &RegisterRecord| {
            let Some(mut state) = decode_state(&register, operation, stored)? else {
                return Ok(Update::Keep(None));
            };

            // An unchanged state is written too: a read on ZooKeeper can miss the latest write.
            let output = change(&mut state, WallTime::now(&register))?;
            Ok(Update::Write(state.encode(), Some(output)))
        };

        let output = register.update(operation, None, compute).await?;
        output.ok_or_else(|| {
            let detail = "there is no such schedule; check the name, or start a replica first";
            register.error(ErrorKind::NotFound, operation, detail)
        })
    }

    fn schedule_register(&self, name: &str) -> KeyHandle {
        KeyHandle::new(self.coordinator().clone(), KeyKind::ScheduleState, name)
    }
}
