//! The limitations that a backend can declare, and the cases that each one skips.

/// The suites whose cases a backend may skip. All safety cases are in the other suites.
const OPTIONAL_SUITES: [&str; 2] = ["operators::", "costs::"];

const NEED_READ_ONLY_CONNECTIONS: &[&str] = &[
    "operators::slow_lookups_only_delay_a_reader",
    "operators::looking_changes_nothing",
    "operators::a_reader_sees_no_entry_of_an_ended_session",
    "operators::a_reader_follows_changes_across_an_outage",
    "operators::a_reader_refuses_another_format",
    "operators::a_reader_works_on_a_full_service",
    "operators::the_least_rights_suffice_for_locking_and_looking",
];

const NEED_NOTIFICATIONS: &[&str] = &[
    "costs::a_contender_costs_the_waiters_of_a_mutex_nothing",
    "costs::a_reader_costs_other_readers_nothing",
    "costs::a_permit_costs_other_holders_nothing",
];

/// An optional feature that a backend doesn't support.
///
/// Pass your backend's limitations to [`main_except`](super::main_except), which lists the affected
/// test cases as skipped, along with the reason. You can't use a limitation to skip a case that
/// tests a safety guarantee.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Limitation {
    /// The backend doesn't implement
    /// [`open_read_only`](leasehold_core::backend::LockBackend::open_read_only).
    NoReadOnly,
    /// The backend [polls](leasehold_core::backend::store::Store::needs_polling) for changes, so
    /// even idle holders and waiters cause traffic.
    Polling,
    /// One particular test case doesn't apply to the service. For example, a local file has no
    /// password to rotate.
    Other {
        /// The full name of the case, which must start with `operators::` or `costs::`.
        case: &'static str,
        /// Why the case doesn't apply.
        reason: &'static str,
    },
}

impl Limitation {
    /// Returns the full names of the cases to skip.
    ///
    /// # Panics
    /// If one of them is mandatory.
    pub(super) fn cases(&self) -> &[&'static str] {
        let cases = match self {
            Self::NoReadOnly => NEED_READ_ONLY_CONNECTIONS,
            Self::Polling => NEED_NOTIFICATIONS,
            Self::Other { case, .. } => std::slice::from_ref(case),
        };

        for case in cases {
            let is_optional = OPTIONAL_SUITES.iter().any(|suite| case.starts_with(suite));
            assert!(is_optional, "{case} can't be skipped: only `operators` and `costs` cases are optional");
        }
        cases
    }

    pub(super) fn reason(&self) -> &'static str {
        match self {
            Self::NoReadOnly => "the backend has no read-only connections",
            Self::Polling => "the backend polls for changes",
            Self::Other { reason, .. } => reason,
        }
    }
}
