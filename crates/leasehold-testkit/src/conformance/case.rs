//! Conformance cases and the capabilities they require.

use std::sync::Arc;

use futures::future::LocalBoxFuture;
use leasehold_core::backend::Capabilities;

use crate::contract::TestService;

/// A single test of a conformance suite.
pub(crate) struct Case {
    /// The name of the case, including its group.
    pub(crate) name: &'static str,
    /// The tested clauses of the backend contract, for example `Queue 1, Session 6`.
    pub(crate) clauses: &'static str,
    /// The numbers of the behaviours that the case proves.
    pub(crate) behaviours: &'static [u32],
    /// The capability that the backend must declare, or must lack, for the case to run.
    pub(crate) requires: Option<Requirement>,
    /// Runs the case on the caller's thread. Panics if the case fails.
    pub(crate) run: fn(Arc<dyn TestService>) -> LocalBoxFuture<'static, ()>,
}

/// A [capability](Capabilities) that a backend must declare, or must lack.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Requirement {
    /// The name of the field in `Capabilities`.
    pub(crate) capability: &'static str,
    /// `true` if the backend must declare the capability, `false` if it must not.
    pub(crate) declared: bool,
    /// Reads the field.
    pub(crate) getter: fn(&Capabilities) -> bool,
}

impl Requirement {
    /// Returns the reason to skip the case, or `None` if `capabilities` meet the requirement.
    pub(crate) fn skip_reason(&self, capabilities: &Capabilities) -> Option<String> {
        match ((self.getter)(capabilities), self.declared) {
            (false, true) => Some(format!("the backend does not declare {}", self.capability)),
            (true, false) => Some(format!("the backend declares {}", self.capability)),
            _ => None,
        }
    }
}

/// Builds an optional [`Requirement`] from `if field`, `unless field` or no input.
macro_rules! requirement {
    () => {
        None
    };
    (if $field:ident) => {
        $crate::conformance::requirement!($field, true)
    };
    (unless $field:ident) => {
        $crate::conformance::requirement!($field, false)
    };
    ($field:ident, $declared:literal) => {
        Some($crate::conformance::Requirement {
            capability: stringify!($field),
            declared: $declared,
            getter: |capabilities| capabilities.$field,
        })
    };
}

pub(crate) use requirement;

/// Wraps a case function in a closure that makes its fixture and boxes its future.
///
/// This crate's unit tests only read the lists of cases, so their build omits the bodies. The
/// bodies took a third of the build time.
macro_rules! body {
    ($case:path, $fixture:path) => {
        |given| {
            if cfg!(test) {
                unreachable!("a unit test runs a case")
            } else {
                Box::pin($case($fixture(given)))
            }
        }
    };
}

pub(crate) use body;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn unmet_requirement_gives_skip_reason_with_field_name() {
        let full = Capabilities::full(Duration::ZERO, 1);
        let mut less = full;
        less.conditional_writes = false;
        let needs: Option<Requirement> = requirement!(if conditional_writes);
        let lacks: Option<Requirement> = requirement!(unless conditional_writes);
        let needs = needs.unwrap();
        let lacks = lacks.unwrap();
        assert_eq!(needs.skip_reason(&full), None);
        assert_eq!(lacks.skip_reason(&less), None);
        assert_eq!(needs.skip_reason(&less).unwrap(), "the backend does not declare conditional_writes");
        assert_eq!(lacks.skip_reason(&full).unwrap(), "the backend declares conditional_writes");
        let none: Option<Requirement> = requirement!();
        assert!(none.is_none());
    }
}
