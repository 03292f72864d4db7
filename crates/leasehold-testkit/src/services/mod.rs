//! [Test services](crate::contract::TestService) that use real servers.
//!
//! Each test service takes a function that creates the backend, so this crate does not depend on
//! the backend crates.
//!
//! Cancelling a start stops the server.

mod etcd;
mod framings;
mod redis;
mod redis_admin;
mod server_pool;
mod zookeeper;

pub use etcd::EtcdTestService;
pub use framings::{EtcdFraming, PostgresFraming, RedisFraming, ZooKeeperFraming};
pub use redis::{RedisAddress, RedisTestService};
pub use server_pool::{PooledServer, ServerPool};
pub use zookeeper::{ZooKeeperTestService, end_zookeeper_session};
