//! Mutex, read/write lock, semaphore and multi-lock.

use std::io;
use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use leasehold::composite::MultiLock;
use leasehold::{Error, OptionalExt};
use leasehold_system_tests::{FileConcurrencyCounter, FlockChecker, FlockGuard};
use tokio::time::sleep;

use crate::actor::Actor;
use crate::exit_with_error;
use crate::holds::AnyGuard;

/// The duration of a hold in stress runs, long enough to expose overlaps.
const HOLD_TIME: Duration = Duration::from_millis(2);

impl Actor {
    pub(crate) async fn mutex(&mut self, words: &[&str]) -> Result<(), Error> {
        match words {
            ["lock", name] => {
                let guard = self.coordinator.mutex(name).lock().await?;
                self.hold(AnyGuard::Mutex(guard)).await
            }
            ["try", name] => {
                let guard = self.coordinator.mutex(name).try_lock().await.optional()?;
                self.hold_if(guard.map(AnyGuard::Mutex)).await
            }
            _ => self.exit_on_bad_command(),
        }
    }

    pub(crate) async fn rw_lock(&mut self, words: &[&str]) -> Result<(), Error> {
        match words {
            ["read", name] => {
                let guard = self.coordinator.rw_lock(name).read().await?;
                self.hold(AnyGuard::Reader(guard)).await
            }
            ["write", name] => {
                let guard = self.coordinator.rw_lock(name).write().await?;
                self.hold(AnyGuard::Writer(guard)).await
            }
            ["try_read", name] => {
                let guard = self.coordinator.rw_lock(name).try_read().await.optional()?;
                self.hold_if(guard.map(AnyGuard::Reader)).await
            }
            ["try_write", name] => {
                let guard = self.coordinator.rw_lock(name).try_write().await.optional()?;
                self.hold_if(guard.map(AnyGuard::Writer)).await
            }
            ["stress", name, dir, times] => {
                let lock = self.coordinator.rw_lock(name);
                let checker = FlockChecker::new(Path::new(dir), "rw_lock");
                for round in 0..self.parse::<u32>(times) {
                    if round % 3 == 0 {
                        lock.with_write(|held| {
                            hold_file_locks(vec![checker.enter_exclusive(held.fencing_token())])
                        })
                        .await?;
                    } else {
                        lock.with_read(|held| {
                            hold_file_locks(vec![checker.enter_shared(held.fencing_token())])
                        })
                        .await?;
                    }
                }

                self.report("done");
                Ok(())
            }
            _ => self.exit_on_bad_command(),
        }
    }

    pub(crate) async fn semaphore(&mut self, words: &[&str]) -> Result<(), Error> {
        let [verb, name, limit, count, rest @ ..] = words else { self.exit_on_bad_command() };
        let limit = self.parse(limit);
        let count = self.parse(count);
        let semaphore = self.coordinator.semaphore(name, limit);

        match (*verb, rest) {
            ("acquire", []) => {
                let permit = semaphore.acquire_many(count).await?;
                self.hold(AnyGuard::Permit(permit)).await
            }
            ("try", []) => {
                let permit = semaphore.try_acquire_many(count).await.optional()?;
                self.hold_if(permit.map(AnyGuard::Permit)).await
            }
            ("stress", [file, times]) => {
                let gauge = FileConcurrencyCounter::new(Path::new(file));
                let mut most = 0;
                for _ in 0..self.parse::<u32>(times) {
                    let permit = semaphore.acquire_many(count).await?;
                    most = most.max(exit_on_violation(gauge.enter(count)));
                    sleep(HOLD_TIME).await;
                    exit_on_violation(gauge.leave(count));
                    permit.release().await?;
                }

                self.report(format_args!("done {most}"));
                Ok(())
            }
            _ => self.exit_on_bad_command(),
        }
    }

    pub(crate) async fn multi(&mut self, words: &[&str]) -> Result<(), Error> {
        match words {
            ["lock", names @ ..] => {
                let guard = self.multi_lock(names).lock().await?;
                let tokens: Vec<_> = guard
                    .members()
                    .iter()
                    .filter_map(|member| member.fencing_token())
                    .map(|token| token.to_string())
                    .collect();
                self.report(format_args!("granted {}", tokens.join(" ")));

                let held = guard.held();
                let mut lost = pin!(held.lost());
                let mut is_lost = false;
                loop {
                    let command = tokio::select! {
                        loss = &mut lost, if !is_lost => {
                            is_lost = true;
                            let member = held.members().into_iter().find(|member| !member.is_held());
                            self.report(format_args!("lost {} {:?}", member.expect("a lost member").name(), loss.reason()));
                            continue;
                        }
                        command = self.next() => command,
                    };

                    return match command.as_deref() {
                        None => Ok(()),
                        Some("release") => {
                            match guard.release().await {
                                Ok(()) => self.report("released"),
                                Err(error) => self.report(format_args!("error Lost -: {error}")),
                            }
                            Ok(())
                        }
                        Some(_) => self.exit_on_bad_command(),
                    };
                }
            }
            ["stress", dir, times, names @ ..] => {
                let lock = self.multi_lock(names);
                for _ in 0..self.parse::<u32>(times) {
                    lock.with(|held| {
                        let inside = held.members().into_iter().map(|member| {
                            FlockChecker::new(Path::new(dir), member.name())
                                .enter_exclusive(member.fencing_token().expect("a token"))
                        });
                        hold_file_locks(inside.collect())
                    })
                    .await?;
                }

                self.report("done");
                Ok(())
            }
            _ => self.exit_on_bad_command(),
        }
    }

    /// Returns a multi-lock with members in the given order, all on the same service.
    fn multi_lock(&self, names: &[&str]) -> MultiLock {
        names.iter().fold(MultiLock::new(), |lock, name| lock.member("here", self.coordinator.mutex(name)))
    }
}

/// Keeps all file locks for `HOLD_TIME`.
async fn hold_file_locks(checked: Vec<io::Result<FlockGuard>>) {
    let _inside: Vec<_> = checked.into_iter().map(exit_on_violation).collect();
    sleep(HOLD_TIME).await;
}

/// Unwraps a checker's result, or exits the process if the check failed.
pub(crate) fn exit_on_violation<T>(checked: io::Result<T>) -> T {
    checked.unwrap_or_else(|error| exit_with_error(&format!("a lock failed: {error}")))
}
