//! Groups, partitions and double barriers.

use std::path::PathBuf;
use std::time::Duration;

use leasehold::group::{GroupEvent, OwnedItem};
use leasehold::{BoxError, Error};
use leasehold_system_tests::FlockChecker;

use crate::actor::{Actor, Reporter};
use crate::holds::AnyGuard;
use crate::locks::exit_on_violation;

impl Actor {
    pub(crate) async fn group(&mut self, words: &[&str]) -> Result<(), Error> {
        match words {
            ["join", name, value] => {
                let membership = self.coordinator.group(name).join((*value).to_owned()).await?;
                self.hold(AnyGuard::Member(membership)).await
            }
            ["members", name] => {
                let members = self.coordinator.group(name).members().await?;
                let values =
                    members.iter().map(|member| format!(" {}", String::from_utf8_lossy(member.value())));
                self.report(format_args!("members{}", values.collect::<String>()));
                Ok(())
            }
            ["events", name] => {
                let mut events = self.coordinator.group(name).events()?;
                while let Some(event) = events.next().await {
                    let (what, member) = match event {
                        GroupEvent::Joined(member) => ("joined", member),
                        GroupEvent::Changed(member) => ("changed", member),
                        GroupEvent::Left(member) => ("left", member),
                    };
                    self.report(format_args!("{what} {}", String::from_utf8_lossy(member.value())));
                }
                Ok(())
            }
            _ => self.exit_on_bad_command(),
        }
    }

    pub(crate) async fn partition(&mut self, words: &[&str]) -> Result<(), Error> {
        let ["run", name, dir, items @ ..] = words else { self.exit_on_bad_command() };
        let partition = self.coordinator.group(name).partition(items)?.settling_time(Duration::ZERO);
        let reporter = self.reporter.clone();
        let dir = PathBuf::from(dir);
        let stopped = async {
            match self.next().await.as_deref() {
                Some("stop") | None => {}
                Some(_) => self.exit_on_bad_command(),
            }
        };
        partition.run(stopped, |item| work_on_item(reporter, dir, item)).await?;
        self.report("over");
        Ok(())
    }

    pub(crate) async fn double_barrier(&mut self, words: &[&str]) -> Result<(), Error> {
        let ["enter", name, parties] = words else { self.exit_on_bad_command() };
        let inside = self.coordinator.double_barrier(name, self.parse(parties)).enter().await?;
        self.report(format_args!("entered {}", inside.round()));
        match self.next().await.as_deref() {
            Some("leave") => inside.leave().await?,
            Some(_) => self.exit_on_bad_command(),
            None => return Ok(()),
        }
        self.report("left");
        Ok(())
    }
}

/// Keeps the item until the work is cancelled.
async fn work_on_item(reporter: Reporter, dir: PathBuf, item: OwnedItem) -> Result<(), BoxError> {
    let _file_lock =
        exit_on_violation(FlockChecker::new(&dir, item.item()).enter_exclusive(item.held().fencing_token()));
    reporter.report(format_args!("owns {}", item.item()));
    let _given = ReportOnDrop { reporter, item: item.item().to_owned() };
    item.unless_stopped(std::future::pending()).await?
}

/// A guard that reports `gave ITEM`, even if the work is dropped after a loss.
struct ReportOnDrop {
    reporter: Reporter,
    item: String,
}

impl Drop for ReportOnDrop {
    fn drop(&mut self) {
        self.reporter.report(format_args!("gave {}", self.item));
    }
}
