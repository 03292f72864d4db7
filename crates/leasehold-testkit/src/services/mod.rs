//! [Test services](crate::contract::TestService) around real servers.
//!
//! Each takes a function that makes the backend for an endpoint, so that this crate needs none of them.
//!
//! Dropping the future of a start ends the server.

mod etcd;
mod foreign_layout;
mod redis;
mod server_pool;
mod zookeeper;

pub use etcd::EtcdTestService;
pub use foreign_layout::ForeignLayoutService;
pub use redis::{RedisAddress, RedisTestService};
pub use server_pool::{PooledServer, ServerPool};
pub use zookeeper::{ZooKeeperTestService, end_zookeeper_session};
