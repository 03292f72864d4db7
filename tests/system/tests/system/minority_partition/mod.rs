//! Tests that isolate a server from its quorum while its clients stay connected. No process is
//! paused, and all clocks are correct.

mod etcd;
mod fixture;
mod zookeeper;
mod zookeeper_leader;
