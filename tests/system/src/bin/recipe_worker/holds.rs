//! Events and commands during a hold.

use std::pin::pin;

use leasehold::group::Membership;
use leasehold::{Error, Held, Leadership, MutexGuard, RwLockReadGuard, RwLockWriteGuard, SemaphorePermit};

use crate::actor::Actor;

/// The guard of any recipe.
pub(crate) enum AnyGuard {
    Mutex(MutexGuard),
    Reader(RwLockReadGuard),
    Writer(RwLockWriteGuard),
    Permit(SemaphorePermit),
    Leader(Leadership),
    Member(Membership),
}

impl AnyGuard {
    fn held(&self) -> Held {
        match self {
            AnyGuard::Mutex(guard) => guard.held(),
            AnyGuard::Reader(guard) => guard.held(),
            AnyGuard::Writer(guard) => guard.held(),
            AnyGuard::Permit(permit) => permit.held(),
            AnyGuard::Leader(leadership) => leadership.held(),
            AnyGuard::Member(membership) => membership.held(),
        }
    }

    async fn release(self) -> Result<(), Error> {
        match self {
            AnyGuard::Mutex(guard) => guard.release().await,
            AnyGuard::Reader(guard) => guard.release().await,
            AnyGuard::Writer(guard) => guard.release().await,
            AnyGuard::Permit(permit) => permit.release().await,
            AnyGuard::Leader(leadership) => leadership.release().await,
            AnyGuard::Member(membership) => membership.release().await,
        }
    }
}

impl Actor {
    /// Holds the guard if there is any, or reports `busy`.
    pub(crate) async fn hold_if(&mut self, guard: Option<AnyGuard>) -> Result<(), Error> {
        match guard {
            Some(guard) => self.hold(guard).await,
            None => {
                self.report("busy");
                Ok(())
            }
        }
    }

    /// Holds the guard until the `release` command.
    pub(crate) async fn hold(&mut self, mut current: AnyGuard) -> Result<(), Error> {
        let held = current.held();
        self.report(format_args!("granted {}", held.fencing_token()));

        let mut lost = pin!(held.lost());
        let mut asked = pin!(held.asked_to_release());
        let mut is_lost = false;
        let mut is_asked = false;
        loop {
            let command = tokio::select! {
                loss = &mut lost, if !is_lost => {
                    is_lost = true;
                    self.report(format_args!("lost {:?}", loss.reason()));
                    continue;
                }
                requester = &mut asked, if !is_asked => {
                    is_asked = true;
                    self.report(format_args!("asked {requester}"));
                    continue;
                }
                command = self.next() => command,
            };
            let Some(command) = command else { return Ok(()) };

            let words: Vec<&str> = command.split_whitespace().collect();
            current = match (words.as_slice(), current) {
                (["release"], current) => {
                    current.release().await?;
                    self.report("released");
                    return Ok(());
                }
                (["downgrade"], AnyGuard::Writer(guard)) => {
                    let reader = guard.downgrade().await?;
                    self.report("downgraded");
                    AnyGuard::Reader(reader)
                }
                (words, current) => {
                    match self.act(&held, &current, words).await {
                        Ok(outcome) => self.report(outcome),
                        Err(error) => self.report_error(&error),
                    }
                    current
                }
            };
        }
    }

    /// Runs a command that keeps the guard.
    async fn act(&self, held: &Held, guard: &AnyGuard, words: &[&str]) -> Result<String, Error> {
        match (words, guard) {
            (["is_held"], _) => Ok(held.is_held().to_string()),
            (["write", register, value], _) => {
                let version =
                    self.coordinator.register(register).write_held(held, (*value).to_owned()).await?;
                Ok(format!("version {version}"))
            }
            (["set-value", value], AnyGuard::Leader(leadership)) => {
                leadership.set_value((*value).to_owned()).await?;
                Ok("set".into())
            }
            (["set_value", value], AnyGuard::Member(membership)) => {
                membership.set_value((*value).to_owned()).await?;
                Ok("value set".into())
            }
            _ => self.exit_on_bad_command(),
        }
    }
}
