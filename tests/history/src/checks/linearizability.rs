//! Versioned registers behave as if their operations took effect one at a time.

use std::collections::{BTreeMap, HashSet};

use super::CheckInput;
use crate::call::{Call, Outcome};
use crate::operations::Completion;
use crate::violation::{Violation, ViolationKind};
use crate::wgl::{Linearizability, Model, Pending, linearizable};

/// The search gives up as undecided if it has more than this many configurations at a time.
const MAX_CONFIGURATIONS: usize = 200_000;

/// A register with increasing versions chosen by the service.
struct Register;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct RegisterState {
    value: Option<String>,
    version: Version,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Version {
    Is(u64),
    /// The reply to the last write was lost, so its version is unknown.
    Above(u64),
}

#[derive(PartialEq)]
enum Operation {
    Read {
        version: u64,
        value: Option<String>,
    },
    /// `value` is `None` if the reply was lost and no read returns the value. This makes such
    /// writes interchangeable.
    Write {
        value: Option<String>,
        if_version: Option<u64>,
        version: Option<u64>,
    },
    Refused {
        if_version: u64,
    },
}

impl Version {
    fn may_be(self, version: u64) -> bool {
        match self {
            Version::Is(is) => is == version,
            Version::Above(above) => version > above,
        }
    }

    fn at_least(self) -> u64 {
        match self {
            Version::Is(version) | Version::Above(version) => version,
        }
    }
}

impl Model for Register {
    type State = RegisterState;
    type Operation = Operation;

    fn initial(&self) -> RegisterState {
        RegisterState { value: None, version: Version::Is(0) }
    }

    fn step(&self, state: &RegisterState, operation: &Operation) -> Option<RegisterState> {
        match operation {
            Operation::Read { version, value } => (state.version.may_be(*version) && state.value == *value)
                .then(|| RegisterState { value: value.clone(), version: Version::Is(*version) }),
            Operation::Write { value, if_version, version } => {
                if if_version.is_some_and(|expected| !state.version.may_be(expected)) {
                    return None;
                }
                let before = state.version.at_least().max(if_version.unwrap_or(0));
                let version = match version {
                    Some(version) if *version <= before => return None,
                    Some(version) => Version::Is(*version),
                    None => Version::Above(before),
                };
                Some(RegisterState { value: value.clone(), version })
            }
            // An unknown version may always differ from the expected version.
            Operation::Refused { if_version } => {
                (state.version != Version::Is(*if_version)).then(|| state.clone())
            }
        }
    }

    /// An old version never returns.
    fn is_dead(&self, state: &RegisterState, operation: &Operation) -> bool {
        match (operation, state.version) {
            (Operation::Write { if_version: Some(expected), .. }, Version::Is(version)) => {
                *expected < version
            }
            (Operation::Write { if_version: Some(expected), .. }, Version::Above(version)) => {
                *expected <= version
            }
            _ => false,
        }
    }
}

pub(crate) fn check(input: &CheckInput<'_>) -> Vec<Violation> {
    let mut read: HashSet<(&str, &str)> = HashSet::new();
    for operation in input.history.operations() {
        if let (
            Call::RegisterRead { register },
            Completion::Done(Outcome::Register { value: Some(value), .. }),
        ) = (&operation.call, &operation.completion)
        {
            read.insert((register, value));
        }
    }

    let mut registers: BTreeMap<&str, Vec<Pending<Operation>>> = BTreeMap::new();
    for operation in input.history.operations() {
        let (register, what) = match (&operation.call, &operation.completion) {
            (Call::RegisterRead { register }, Completion::Done(Outcome::Register { version, value })) => {
                (register, Operation::Read { version: *version, value: value.clone() })
            }
            (
                Call::RegisterWrite { register, value, if_version },
                Completion::Done(Outcome::Written { version }),
            ) => {
                let value = value.clone();
                let if_version = *if_version;
                (register, Operation::Write { value: Some(value), if_version, version: Some(*version) })
            }
            (Call::RegisterWrite { register, value, if_version }, Completion::Unknown(_)) => {
                let value = read.contains(&(register.as_str(), value.as_str())).then(|| value.clone());
                (register, Operation::Write { value, if_version: *if_version, version: None })
            }
            (
                Call::RegisterWrite { register, if_version: Some(if_version), .. },
                Completion::Done(Outcome::VersionDiffers),
            ) => (register, Operation::Refused { if_version: *if_version }),
            _ => continue,
        };

        let end = if matches!(operation.completion, Completion::Unknown(_)) { None } else { operation.end };
        registers.entry(register).or_default().push(Pending { operation: what, begin: operation.begin, end });
    }

    let mut violations = Vec::new();
    for (name, operations) in registers {
        let (kind, place, why) = match linearizable(&Register, &operations, MAX_CONFIGURATIONS) {
            Linearizability::Holds => continue,
            Linearizability::Broken { operation } => {
                (ViolationKind::NotLinearizable, operation, "no order of the operations explains this result")
            }
            Linearizability::Undecided { operation } => {
                (ViolationKind::Undecided, operation, "too many orders are possible here")
            }
        };

        let Pending { begin, end, .. } = operations[place];
        let why = format!("the register {name:?}: {why}");
        violations.push(input.violation(kind, why, end.into_iter().chain([begin])));
    }

    violations
}
