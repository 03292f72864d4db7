//! The time from `kill -9` of a holder, or from its release, to the next grant.
//!
//! The holder and waiter are processes that implement the `hold` command of the [line
//! protocol](crate::peers::Program). For Rust peers they are copies of this program, which also
//! accept `again`: release the lock if it is held, and otherwise acquire it.

use std::time::{Duration, Instant};

use leasehold_fixtures::process::{Worker, commands};
use tokio::time::{sleep, timeout};

use crate::Failure;
use crate::peers::Library;
use crate::process::processor_time;
use crate::results::Spread;

/// Runs the process of a holder or a waiter.
pub(crate) async fn serve(library: Library, address: &str) -> Result<(), Failure> {
    println!("ready");
    let mut commands = commands();
    let line = commands.recv().await.unwrap_or_default();
    let ["hold", lock, seconds] = line.split(' ').collect::<Vec<_>>()[..] else {
        return Err(format!("unknown command: {line:?}").into());
    };

    let client = library.connect(address, Duration::from_secs(seconds.parse()?)).await?;
    let name = format!("killed-{lock}");
    let mut held = None;
    loop {
        match held.take() {
            None => held = Some(client.lock(&name).await?),
            Some(release) => release.await?,
        }

        println!("done");
        if commands.recv().await.is_none() {
            return Ok(());
        }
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

        Ok((Spread::of(times).ok_or("a handoff needs a round")?.median, load))
    }

    /// Kills the holder of lock number `lock` once it has held it for `age`. Returns how much
    /// longer the waiter had to wait.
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
