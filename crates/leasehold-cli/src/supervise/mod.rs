//! Supervising a command while a lock is held.
//!
//! The *job* is the command's *first process* together with all its descendants. When this process
//! terminates a job, it doesn't release the lock until the whole job has exited.
//!
//! ```text
//! leasehold ── watchdog ─┬─ first process ── its descendants
//!                        ├─ orphans of the job
//!                        └─ witnesses
//! ```
//!
//! | Module | Task |
//! |---|---|
//! | [`supervisor`] | decides when to terminate a job |
//! | [`job`] | terminates a job |
//! | [`descendants`] | finds and signals the processes of a job |
//! | [`watchdog`], [`link`], [`launch`] | start a job, reap it, and kill it if this process dies |
//! | [`deadline`] | tells the watchdog when to kill a job without this process |
//! | [`witness`] | shows the signals that a job receives |
//! | [`job_control`], [`terminal`], [`signals`] | Ctrl-C, Ctrl-Z and incoming signals |

mod deadline;
mod descendants;
mod hold;
mod job;
mod job_control;
mod launch;
mod limits;
mod link;
mod procfs;
mod signals;
mod supervisor;
mod terminal;
mod watchdog;
mod witness;

pub(crate) use hold::Hold;
pub(crate) use launch::{LAUNCH_ARG, find_executable, launch};
pub(crate) use limits::{JobInput, JobPolicy, Limits};
pub(crate) use link::WATCHDOG_ARG;
pub(crate) use signals::{Signals, exit_by_signal};
pub(crate) use supervisor::{Outcome, run, supervise};
pub(crate) use watchdog::run_watchdog;
pub(crate) use witness::{WITNESS_ARG, run_witness};
