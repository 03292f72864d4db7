//! A timer of the kernel. Tokio's timers round up to milliseconds.

use std::io;
use std::time::Duration;

use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;

/// A timer, which is read like a pipe.
pub(crate) struct Timer(pipe::Receiver);

impl Timer {
    pub(crate) fn new() -> io::Result<Self> {
        let timer = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::NONBLOCK)?;
        pipe::Receiver::from_owned_fd_unchecked(timer).map(Self)
    }

    pub(crate) async fn sleep(&mut self, time: Duration) -> io::Result<()> {
        // A time of zero would stop the timer.
        if !time.is_zero() {
            let it_value = time.try_into().map_err(io::Error::other)?;
            let once = Itimerspec { it_interval: Timespec::default(), it_value };
            timerfd_settime(&self.0, TimerfdTimerFlags::empty(), &once)?;
            self.0.read_u64().await?;
        }
        Ok(())
    }
}
