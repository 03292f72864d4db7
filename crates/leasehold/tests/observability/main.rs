//! Tests of each span, event and metric in `leasehold::observability`, with the memory service on
//! paused time. The subscriber and recorder are thread-local, so each test drives its session on
//! its own thread.

mod alerts;
mod dashboard;
mod fixture;
mod holds;
mod long_waits;
mod names;
mod parent_spans;
mod partitions;
mod recipes;
mod reconciliation;
mod recording;
mod reentrancy;
mod schedules;
mod sessions;
mod shedding;
mod shutdown;
mod work;
