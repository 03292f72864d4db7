//! Disconnects at every byte offset of a conversation, in each direction. In a conversation, a
//! client connects, acquires a lock, is asked to release, releases and shuts down.
//!
//! `LEASEHOLD_NIGHTLY=1` tests every offset. Otherwise the stride is `LEASEHOLD_SWEEP_STRIDE` or
//! the service's default. The tested range is printed. Each sweep uses one server. Conversations
//! run concurrently, each with its own proxy and lock.

mod conversation;
mod etcd;
mod redis;
mod sweep;
mod zookeeper;
