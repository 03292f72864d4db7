//! [Worlds](crate::contract::TestService) around real servers.
//!
//! Each takes a function that makes the backend for an endpoint, so that this crate needs none of them.
//!
//! Dropping the future of a start ends the server.

mod etcd;
mod laid_out;
mod redis;
mod used;
mod zookeeper;

pub use etcd::EtcdTestService;
pub use laid_out::ForeignLayoutService;
pub use redis::{RedisAddress, RedisTestService};
pub use used::{PooledServer, ServerPool};
pub use zookeeper::{ZooKeeperTestService, end_zookeeper_session};
