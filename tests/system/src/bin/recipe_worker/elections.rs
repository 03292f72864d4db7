//! Elections.

use leasehold::election::Candidate;
use leasehold::{Error, OptionalExt};

use crate::actor::Actor;
use crate::holds::AnyGuard;

impl Actor {
    pub(crate) async fn election(&mut self, words: &[&str]) -> Result<(), Error> {
        match words {
            ["campaign", name, value] => {
                let leadership =
                    self.coordinator.election(name).value((*value).to_owned()).campaign().await?;
                self.hold(AnyGuard::Leader(leadership)).await
            }
            ["try", name, value] => {
                let leadership = self
                    .coordinator
                    .election(name)
                    .value((*value).to_owned())
                    .try_campaign()
                    .await
                    .optional()?;
                self.hold_if(leadership.map(AnyGuard::Leader)).await
            }
            ["leader", name] => {
                let leader = self.coordinator.election(name).leader().await?;
                self.report_leader(leader.as_ref());
                Ok(())
            }
            ["watch", name] => {
                let mut leaders = self.coordinator.election(name).watch()?;
                while let Some(leader) = leaders.next().await {
                    self.report_leader(leader.as_ref());
                }
                Ok(())
            }
            _ => self.exit_on_bad_command(),
        }
    }

    fn report_leader(&self, leader: Option<&Candidate>) {
        match leader {
            Some(leader) => {
                let value = String::from_utf8_lossy(leader.value());
                self.report(format_args!("leader {value} {}", leader.fencing_token()));
            }
            None => self.report("nobody"),
        }
    }
}
