//! The definition of a conformance case.

use std::sync::Arc;

use futures::future::LocalBoxFuture;

use crate::contract::TestService;

/// A single test of a conformance suite.
pub(crate) struct Case {
    /// The name of the case, including its group.
    pub(crate) name: &'static str,
    /// The tested clauses of the backend contract, for example `Queue 1, Session 6`.
    pub(crate) clauses: &'static str,
    /// The numbers of the behaviours that the case proves.
    pub(crate) behaviours: &'static [u32],
    /// Runs the case on the caller's thread. Panics if the case fails.
    pub(crate) run: fn(Arc<dyn TestService>) -> LocalBoxFuture<'static, ()>,
}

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
