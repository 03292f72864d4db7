//! Locks shared with other ZooKeeper clients: Curator (Java) and kazoo (Python).

mod deaths;
mod elections;
mod fixture;
mod mutexes;
mod peer;
mod refusals;
mod rw_locks;
mod semaphore_steps;
mod semaphores;
mod sequence_overflow;
