//! The rounds of a task.

use leasehold_core::RwLockWriteGuard;
use leasehold_core::backend::{KeyKind, KeyPath, Mode};
use leasehold_core::config::Namespace;
use leasehold_history::{LockTarget, acquiring};
use tokio::time::sleep;

use super::Io;
use super::holder::{AcquireStyle, Actor};
use super::plan::Recipe;

/// The permits of a semaphore.
pub(super) const LIMIT: u32 = 3;

/// Returns the name of a recipe's lock.
pub(super) fn lock_name(recipe: Recipe, number: usize) -> String {
    format!("{}-{number}", recipe.name())
}

impl Actor {
    /// Runs rounds until stopped.
    pub(super) async fn run(mut self) -> Io<()> {
        while !*self.stopping.borrow() {
            self.round().await?;
            if self.plan.leaks {
                self.leak_on_purpose().await;
            }
            let pause = self.rng.millis_in(0..=self.plan.longest_pause_ms);
            sleep(pause).await;
        }
        Ok(())
    }

    /// Leaks memory, and a key that outlives the session.
    async fn leak_on_purpose(&mut self) {
        const MEMORY: usize = 64 << 10;
        let register = self.coordinator.register(format!("left-{}", self.rng.below(u64::MAX)));
        let written = register.write("left").await;
        let memory = vec![1_u8; MEMORY];
        tokio::spawn(async move {
            let _kept = (written, memory);
            std::future::pending::<()>().await;
        });
    }

    async fn round(&mut self) -> Io<()> {
        let recipe = self.plan.recipes[self.rng.index(self.plan.recipes.len())];
        let name = lock_name(recipe, self.rng.index(self.plan.names));
        let style = self.random_acquire_style();

        match recipe {
            Recipe::Mutex => {
                let lock = self.coordinator.mutex(&name);
                let acquire = acquiring!(lock.lock(), try_lock, try_lock_for);
                self.use_lock(self.lock_target(KeyKind::Mutex, &name, Mode::Exclusive), style, acquire).await
            }
            Recipe::RwLock if self.rng.chance(600) => {
                let lock = self.coordinator.rw_lock(&name);
                let acquire = acquiring!(lock.read(), try_read, try_read_for);
                self.use_lock(self.lock_target(KeyKind::RwLock, &name, Mode::Shared), style, acquire).await
            }
            Recipe::RwLock => self.write_round(&name, style).await,
            Recipe::Semaphore => {
                let lock = self.coordinator.semaphore(&name, LIMIT);
                let count = 1 + u32::from(self.rng.chance(300));
                let mode = Mode::Permits { count, limit: LIMIT, marked: false };
                let acquire = acquiring!(lock.acquire_many(count), try_acquire_many, try_acquire_many_for);
                self.use_lock(self.lock_target(KeyKind::Semaphore, &name, mode), style, acquire).await
            }
            Recipe::Election => {
                let lock = self.coordinator.election(&name).value("candidate");
                let acquire = acquiring!(lock.campaign(), try_campaign, try_campaign_for);
                self.use_lock(self.lock_target(KeyKind::Election, &name, Mode::Exclusive), style, acquire)
                    .await
            }
        }
    }

    /// Runs a writer's round, sometimes with a downgrade.
    async fn write_round(&mut self, name: &str, style: AcquireStyle) -> Io<()> {
        let lock = self.coordinator.rw_lock(name);
        let mut target = self.lock_target(KeyKind::RwLock, name, Mode::Exclusive);
        let acquire = acquiring!(lock.write(), try_write, try_write_for);
        let Some((op, guard)) = self.acquire::<RwLockWriteGuard>(&target, style, acquire).await else {
            return Ok(());
        };
        if self.rng.chance(600) {
            return self.hold((op, guard), &target).await;
        }
        let held = guard.held();
        self.work(&held, &target).await?;
        target.mode = Mode::Shared;
        let Ok(guard) = self.recorder.downgrade(op, guard).await else { return Ok(()) };
        self.hold((op, guard), &target).await
    }

    fn random_acquire_style(&mut self) -> AcquireStyle {
        match self.rng.index(10) {
            0 | 1 => AcquireStyle::Try,
            2 | 3 => AcquireStyle::For(self.rng.millis_in(10..=3000)),
            4 => AcquireStyle::Dropped(self.rng.millis_in(0..=400)),
            _ => AcquireStyle::Forever,
        }
    }

    pub(super) fn lock_target(&self, kind: KeyKind, name: &str, mode: Mode) -> LockTarget {
        let namespace = Namespace::parse(&self.plan.namespace).expect("the namespace of a plan can be used");
        let path = KeyPath::new(&namespace, kind, name).expect("the names of the rounds can be used");
        LockTarget { path: path.to_string(), mode }
    }
}
