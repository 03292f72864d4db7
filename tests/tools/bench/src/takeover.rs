//! The time from `kill -9` of a holder, or from its release, to the next grant.
//!
//! Holder and waiter are processes that obey the command `hold` of the [line
//! protocol](crate::peers::Program). For the peers in Rust, these are copies of this program,
//! which also obey `again`: release if held, and otherwise acquire.

use std::any::Any;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use leasehold_fixtures::process::{Worker, commands};
use tokio::time::{sleep, timeout};

use crate::Failure;
use crate::measure::Spread;
use crate::peers::{EtcdLock, FileLock, Leasehold, Rslock, SingleKey, SqlLock, ZooKeeperClient};
use crate::process::processor_time;

/// The values that keep a lock held.
pub(crate) type Hold = Box<dyn Any>;

/// A peer in Rust.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum Holder {
    Leasehold,
    SingleKey,
    Rslock,
    EtcdLock,
    ZooKeeperClient,
    AdvisoryLock,
    FileLock,
}

impl Holder {
    /// Returns the command line that runs [`Holder::serve`].
    pub(crate) fn command(self, address: &str) -> Vec<String> {
        let name = self.to_possible_value().expect("no variant is skipped");
        let program = format!("/proc/{}/exe", std::process::id());
        [&program, "hold", name.get_name(), address].map(str::to_owned).to_vec()
    }

    /// Runs the process of a holder or a waiter.
    pub(crate) async fn serve(self, address: &str) -> Result<(), Failure> {
        println!("ready");
        let mut commands = commands();
        let line = commands.recv().await.unwrap_or_default();
        let ["hold", lock, seconds] = line.split(' ').collect::<Vec<_>>()[..] else {
            return Err(format!("unknown command: {line:?}").into());
        };
        let (name, ttl) = (format!("killed-{lock}"), Duration::from_secs(seconds.parse()?));
        let mut hold = match self {
            Self::Leasehold => Leasehold::acquire(address, name, ttl).await?,
            Self::SingleKey => SingleKey::acquire(address, name, ttl).await?,
            Self::Rslock => Rslock::acquire(address, name, ttl).await?,
            Self::EtcdLock => EtcdLock::acquire(address, name, ttl).await?,
            Self::ZooKeeperClient => ZooKeeperClient::acquire(address, name, ttl).await?,
            Self::AdvisoryLock => SqlLock::acquire(address, lock.parse()?).await?,
            Self::FileLock => FileLock::acquire(address, &name)?,
        };
        println!("done");
        while commands.recv().await.is_some() {
            match self {
                Self::Leasehold => Leasehold::again(&mut hold).await?,
                Self::FileLock => FileLock::again(&mut hold)?,
                _ => return Err(format!("{self:?} takes no further command").into()),
            }
            println!("done");
        }
        Ok(())
    }
}

/// Kills a holder after a hold of `age`, and starts it again. Returns the time from the kill to the
/// new process's grant.
pub(crate) async fn restart(command: &[String], ttl: Duration, age: Duration) -> Duration {
    let hold = format!("hold {} {}", fastrand::u32(1_000..1 << 30), ttl.as_secs());
    let start = async || {
        let mut holder = Worker::start(&command[0], &command[1..]);
        holder.expect("ready").await;
        holder.request(&hold, "done").await;
        holder
    };
    let mut holder = start().await;
    sleep(age).await;
    let killed = Instant::now();
    holder.kill().await;
    let _restarted = start().await;
    killed.elapsed()
}

/// Two processes that are ready to contend.
pub(crate) struct Takeover {
    holder: Worker,
    waiter: Worker,
}

impl Takeover {
    pub(crate) async fn prepare(command: &[String]) -> Self {
        let [mut holder, mut waiter] = [(); 2].map(|()| Worker::start(&command[0], &command[1..]));
        tokio::join!(holder.expect("ready"), waiter.expect("ready"));
        Self { holder, waiter }
    }

    /// Passes a lock back and forth. Returns the median time of a handoff in seconds, and the share
    /// of a core that the waiter has used in a first wait of a third of the TTL.
    pub(crate) async fn hand_over(
        mut self,
        rounds: usize,
        max_hold: Duration,
        ttl: Duration,
    ) -> Result<(f64, f64), Failure> {
        /// The time for a waiter to fall asleep.
        const REST: Duration = Duration::from_millis(20);
        let hold = format!("hold {} {}", fastrand::u32(..), ttl.as_secs());
        self.holder.request(&hold, "done").await;
        self.waiter.send(&hold).await;
        sleep(REST * 10).await;
        let pid = self.waiter.pid().ok_or("the waiter has ended")?;
        let before = processor_time(pid)?;
        sleep(ttl / 3).await;
        let load = (processor_time(pid)? - before).div_duration_f64(ttl / 3);
        let mut times = Vec::new();
        for _ in 0..rounds {
            let released = Instant::now();
            self.holder.send("again").await;
            self.waiter.expect("done").await;
            times.push(released.elapsed().as_secs_f64());
            self.holder.expect("done").await;
            self.holder.send("again").await;
            sleep(REST + max_hold.mul_f64(fastrand::f64())).await;
            std::mem::swap(&mut self.holder, &mut self.waiter);
        }
        Ok((Spread::of(times).median, load))
    }

    /// Kills the holder of lock number `lock` after a hold of `age`. Returns the waiter's further
    /// wait.
    pub(crate) async fn measure(
        mut self,
        lock: usize,
        ttl: Duration,
        age: Duration,
    ) -> Result<Duration, Failure> {
        let hold = format!("hold {lock} {}", ttl.as_secs());
        self.holder.request(&hold, "done").await;
        self.waiter.send(&hold).await;
        if timeout(age, self.waiter.expect("done")).await.is_ok() {
            return Err("the waiter was granted before the holder was killed".into());
        }
        let killed = Instant::now();
        let granted = async {
            self.waiter.expect("done").await;
            killed.elapsed()
        };
        Ok(tokio::join!(self.holder.kill(), granted).1)
    }
}
