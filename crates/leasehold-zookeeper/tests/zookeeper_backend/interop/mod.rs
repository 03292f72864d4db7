//! Locks shared with other ZooKeeper clients: Curator (Java), kazoo (Python) and zookeeper-client.

mod crashes;
mod elections;
mod fixture;
mod incompatible_layouts;
mod mutexes;
mod peer;
mod rw_locks;
mod semaphore_steps;
mod semaphores;
mod sequence_overflow;
mod zookeeper_client_locks;
