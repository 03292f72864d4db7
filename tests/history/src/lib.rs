//! Recording and checking of the histories of test runs.
//!
//! In each real or simulated process, a [`Recorder`] records [`Event`]s: requests and replies,
//! session states, the service's event log, and faults. A [`Checker`] checks the [`History`] and
//! returns a [`Report`]. Each [`Violation`] names the broken invariant and the events that show it.
//! `leasehold-check-history FILE…` does the same from the command line.
//!
//! The invariants, with the events used to check them:
//!
//! - [S1](Invariant::S1) (`read`, `write`, `verdict`): reads and writes of a fenced resource follow
//!   token order, with an exclusive and a shared mark. Each accepted write is based on the replaced
//!   version. A confirmed write is applied once, an unconfirmed write at most once. Effective
//!   sections are disjoint.
//! - [S2](Invariant::S2) (`acquire`, `lost`, `session_live`, event log): conflicting holds overlap
//!   only around a pause. Every grant has an entry.
//! - [S3](Invariant::S3) (`acquire`, event log): tokens strictly increase over the grants of a
//!   name.
//! - [S4](Invariant::S4) (`session_live`, `session_lost`, `lost`, event log): a loss is signalled
//!   by the deadline and is final. No lock is granted to an expired or closed session. With
//!   [safe deadlines](Checker::with_safe_deadlines), a holder's deadline precedes the next grant.
//! - [L1](Invariant::L1) (`quiescent`, event log): nothing remains at the end.
//! - [L2](Invariant::L2) (faults, pauses, kills): waits are bounded while no fault is active.
//! - [L3](Invariant::L3) (event log): grants, including tries, follow the service's FIFO order.
//! - [E1](Invariant::E1) (`fail`, `info`, `panicked`): errors are documented, and nothing panics.
//! - [Linearizability](Invariant::Linearizability) (`register_read`, `register_write`): some order
//!   of the operations explains a versioned register's results.

mod acquisition;
mod as_text;
mod call;
mod checker;
mod checks;
mod event;
mod event_log;
mod holds;
mod lines;
mod operations;
mod recorder;
mod report;
mod timeline;
mod violation;
pub mod wgl;

pub use acquisition::{Acquire, LockTarget};
pub use call::{CANCELLED, Call, Outcome, STALE};
pub use checker::Checker;
pub use event::{Event, EventKind, OpId, RemovalCause};
pub use lines::{ReadError, parse_lines, read_files};
pub use operations::History;
pub use recorder::Recorder;
pub use report::Report;
pub use timeline::timeline;
pub use violation::{Invariant, Violation, ViolationKind};
