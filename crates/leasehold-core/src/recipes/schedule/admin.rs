//! The listing and the steering of schedules. An operator only reads and updates the state.

use futures_util::stream::{self, StreamExt, TryStreamExt};

use super::encoding::{decode_state, is_unreadable_state};
use super::info::{ScheduleInfo, has_lost_runner};
use super::state::State;
use super::wall_time::WallTime;
use crate::admin::{Admin, Recipe, Stored};
use crate::client::coordinator::Resource;
use crate::client::register_record::RegisterRecord;
use crate::client::register_write::Update;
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
        let read = async || decode_state(&register, OPERATION, &register.read_record(OPERATION).await?);

        let mut earlier = None;
        loop {
            let state = read().await;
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
        })
        .await
    }

    /// Pauses the schedule `name`.
    ///
    /// A run in progress finishes. Then no occurrence and no retry starts, except by
    /// [`Admin::run_now`]. The pause outlives all replicas.
    ///
    /// # Errors
    /// Same as [`Admin::run_now`].
    ///
    /// # Cancel safety
    /// Same as [`Admin::run_now`].
    pub async fn pause(&self, name: impl AsRef<str>) -> Result<(), Error> {
        self.change_schedule("pause", name.as_ref(), |state, _| state.is_paused = true).await
    }

    /// Ends the pause of the schedule `name`.
    ///
    /// The leader then [catches up](crate::Schedule::catch_up), as after an outage.
    ///
    /// # Errors
    /// Same as [`Admin::run_now`].
    ///
    /// # Cancel safety
    /// Same as [`Admin::run_now`].
    pub async fn resume(&self, name: impl AsRef<str>) -> Result<(), Error> {
        self.change_schedule("resume", name.as_ref(), |state, now| {
            if state.is_paused {
                state.is_paused = false;
                state.ready_since = now;
            }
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
            if is_readable && !self.contenders(Recipe::Schedule, name).await?.is_empty() {
                let detail = "the schedule has living replicas; stop them first, or pause the schedule";
                return Err(register.error(ErrorKind::InUse, OPERATION, detail));
            }
            Ok(())
        };
        register.delete_record(OPERATION, check).await
    }

    async fn change_schedule(
        &self,
        operation: &'static str,
        name: &str,
        change: impl Fn(&mut State, WallTime),
    ) -> Result<(), Error> {
        let register = self.schedule_register(name);
        let compute = |stored: &RegisterRecord| {
            let Some(mut state) = decode_state(&register, operation, stored)? else {
                return Ok(Update::Keep(false));
            };

            // An unchanged state is written too: a read on ZooKeeper can miss the latest write.
            change(&mut state, WallTime::now(&register));
            Ok(Update::Write(state.encode(), true))
        };

        let exists = register.update(operation, None, compute).await?;
        if !exists {
            let detail = "there is no such schedule; check the name, or start a replica first";
            return Err(register.error(ErrorKind::NotFound, operation, detail));
        }
        Ok(())
    }

    fn schedule_register(&self, name: &str) -> Resource {
        Resource::new(self.coordinator().clone(), KeyKind::ScheduleState, name)
    }
}
