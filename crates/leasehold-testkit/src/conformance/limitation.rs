//! The limitations that a backend can declare, and the cases that each one skips.

/// The suites whose cases a backend may skip. All safety cases are in the other suites.
const OPTIONAL_SUITES: [&str; 2] = ["operators::", "costs::"];

const NEED_READ_ONLY_CONNECTIONS: &[&str] = &[
    "costs::a_read_only_client_does_not_download_an_unchanged_register_again",
    "operators::a_read_only_client_connects_despite_slow_dns",
    "operators::a_read_only_client_never_writes",
    "operators::a_read_only_client_does_not_see_expired_entries",
    "operators::read_only_watches_survive_an_outage",
    "operators::a_read_only_client_rejects_an_unknown_format_version",
    "operators::a_read_only_client_works_despite_full_storage",
    "operators::minimal_permissions_allow_locking_and_inspection",
];

const NEED_NOTIFICATIONS: &[&str] = &[
    "costs::mutex_traffic_is_independent_of_waiter_count",
    "costs::read_lock_traffic_is_independent_of_reader_count",
    "costs::semaphore_traffic_is_independent_of_holder_count",
];

const NEED_BULK_READS: &[&str] = &[
    "costs::an_unchanged_register_is_not_downloaded_again",
    "costs::a_read_only_client_does_not_download_an_unchanged_register_again",
    "costs::idle_schedules_are_checked_in_batches",
    "costs::standbys_are_checked_in_batches",
    "costs::election_observers_are_checked_in_batches",
    "costs::queues_are_listed_in_batches",
    "costs::a_wait_chain_is_read_in_batches",
    "costs::schedules_are_listed_in_batches",
    "costs::a_history_is_read_in_batches",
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
    /// The backend leaves [batches](leasehold_core::backend::Session::read_batch) unanswered and
    /// downloads a register to [compare](leasehold_core::backend::Session::register_matches) it, as
    /// a [`Store`](leasehold_core::backend::store::Store) does by default.
    SeparateReads,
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
            Self::SeparateReads => NEED_BULK_READS,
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
            Self::SeparateReads => "the backend reads each queue and register separately and in full",
            Self::Other { reason, .. } => reason,
        }
    }
}
