//! The engine and the recipes over the memory service with injected faults. Time is paused, except
//! in tests of threads.

mod backlog;
mod cohort;
mod costs;
mod deadlocks;
mod double_barrier;
mod driver_failures;
mod edge_cases;
mod election;
mod fixture;
mod gated_semaphore;
mod grant_evidence;
mod holds;
mod large_values;
mod listings;
mod multi_lock;
mod negative_controls;
mod once_census;
mod once_records;
mod overload;
mod partition;
mod proving_backend;
mod quorum_lock;
mod races;
mod reader_backlog;
mod reconciliation;
mod registers;
mod reopening;
mod schedule;
mod semaphore;
mod shedding;
mod single_flight;
mod single_flight_random;
mod stalls;
mod timing;
