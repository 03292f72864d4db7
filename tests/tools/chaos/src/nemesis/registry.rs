//! All faults.

use std::path::Path;
use std::time::Duration;

use super::admin::{AdminAction, AdminFault};
use super::clock_jumps::ClockJump;
use super::connections::{ConnectionFault, ConnectionFaultKind};
use super::disks::{DiskFault, DiskState};
use super::fault::{Fault, FaultClass};
use super::partitions::{Partition, PartitionKind};
use super::pauses::{Kill, Pause};
use super::servers::{ServerAction, ServerFault, ServerSelection};
use crate::service::ServiceKind;

/// A function that creates a fault.
pub type FaultFactory = fn() -> Box<dyn Fault>;

const FAULTS: &[FaultFactory] = &[
    || Box::<Pause>::default(),
    || Box::<Kill>::default(),
    || Box::new(ConnectionFault::new(ConnectionFaultKind::Cut)),
    || Box::new(ConnectionFault::new(ConnectionFaultKind::Reset)),
    || Box::new(ConnectionFault::new(ConnectionFaultKind::BlackHole)),
    || Box::new(ConnectionFault::new(ConnectionFaultKind::HoldRequests)),
    || Box::new(ConnectionFault::new(ConnectionFaultKind::DropReplies)),
    || Box::new(ConnectionFault::new(ConnectionFaultKind::Delay)),
    || Box::new(ConnectionFault::new(ConnectionFaultKind::CutOnReply)),
    || Box::new(ConnectionFault::new(ConnectionFaultKind::CutOnRequest)),
    || Box::new(ConnectionFault::new(ConnectionFaultKind::LateRequests)),
    || Box::new(ServerFault::new(ServerAction::Killed, ServerSelection::Any)),
    || Box::new(ServerFault::new(ServerAction::Killed, ServerSelection::Leader)),
    || Box::new(ServerFault::new(ServerAction::Killed, ServerSelection::Rolling)),
    || Box::new(ServerFault::new(ServerAction::Killed, ServerSelection::All)),
    || Box::new(ServerFault::new(ServerAction::Stopped, ServerSelection::Any)),
    || Box::new(ServerFault::new(ServerAction::Stopped, ServerSelection::Leader)),
    || Box::new(Partition::new(PartitionKind::Leader)),
    || Box::new(Partition::new(PartitionKind::Follower)),
    || Box::new(Partition::new(PartitionKind::LeaderOneWay)),
    || Box::new(Partition::new(PartitionKind::LeaderReset)),
    || Box::new(DiskFault::new(DiskState::Slow)),
    || Box::new(DiskFault::new(DiskState::StalledOnLeader)),
    || Box::new(DiskFault::new(DiskState::Failing)),
    || Box::new(DiskFault::new(DiskState::Full)),
    || Box::<ClockJump>::default(),
    || Box::new(AdminFault::new(AdminAction::EndSession)),
    || Box::new(AdminFault::new(AdminAction::DeleteEntry)),
    || Box::new(AdminFault::new(AdminAction::DeleteQueue)),
    || Box::new(AdminFault::new(AdminAction::Compact)),
];

/// Faults of a single cluster member, which must not cause the loss of a lock. Freezes take too
/// long for the remaining scenarios.
const MEMBER_FAULTS: &[FaultFactory] = &[
    || Box::new(ServerFault::new(ServerAction::Frozen, ServerSelection::Any)),
    || Box::new(ServerFault::new(ServerAction::Frozen, ServerSelection::Leader)),
    || Box::new(ServerFault::new(ServerAction::Killed, ServerSelection::Any)),
    || Box::new(ServerFault::new(ServerAction::Killed, ServerSelection::Leader)),
    || Box::new(ServerFault::new(ServerAction::Killed, ServerSelection::Rolling)),
    || Box::new(ServerFault::new(ServerAction::Replaced, ServerSelection::Any)),
    || Box::new(DiskFault::new(DiskState::SlowBy(Duration::from_secs(1)))),
    || Box::new(Partition::new(PartitionKind::Leader)),
    || Box::new(Partition::new(PartitionKind::Follower)),
];

/// Returns the faults of a single member.
pub fn member_faults() -> Vec<FaultFactory> {
    MEMBER_FAULTS.to_vec()
}

/// Returns the fault with this name.
///
/// # Errors
/// Fails if the name is unknown. The message lists all names.
pub fn by_name(name: &str) -> Result<FaultFactory, String> {
    let names = || all().map(|make| make().name()).collect::<Vec<_>>().join(", ");
    all()
        .find(|make| make().name() == name)
        .ok_or_else(|| format!("unknown fault {name:?}; expected one of {}", names()))
}

/// Returns all faults.
pub fn all() -> impl Iterator<Item = FaultFactory> {
    FAULTS.iter().copied()
}

/// Returns the faults that support `service`.
pub fn for_service(service: ServiceKind) -> impl Iterator<Item = FaultFactory> {
    all().filter(move |make| make().services().contains(&service))
}

/// Returns the faults of `class` that support `service`.
pub fn of_class(service: ServiceKind, class: FaultClass) -> impl Iterator<Item = FaultFactory> {
    for_service(service).filter(move |make| make().class() == class)
}

/// Checks that the fault's programs are installed.
///
/// # Errors
/// Fails if a program is missing. The message names its package.
pub fn check_required_programs(fault: &dyn Fault) -> Result<(), String> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_there =
        |program: &str| std::env::split_paths(&path).any(|dir| Path::new(&dir).join(program).is_file());
    match fault.required_programs().iter().find(|(program, _)| !is_there(program)) {
        Some((program, package)) => {
            Err(format!("{} needs `{program}` (Debian package `{package}`)", fault.name()))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fault_names_are_unique_and_each_server_type_has_every_fault_class() {
        let mut names: Vec<_> = all().map(|make| make().name()).collect();
        let count = names.len();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), count);
        for service in ServiceKind::WITH_SERVERS {
            for class in [FaultClass::Client, FaultClass::Connection, FaultClass::Server, FaultClass::Admin] {
                assert!(of_class(service, class).next().is_some(), "{service:?} has nothing of {class:?}");
            }
        }
    }
}
