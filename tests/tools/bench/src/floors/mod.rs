//! The floors: the minimum cost of a lock on each service, with direct requests.

mod etcd;
mod redis;
mod sqlite;
mod zookeeper;

pub(crate) use self::etcd::{Conditions, EtcdFloor};
pub(crate) use self::redis::RedisFloor;
pub(crate) use self::sqlite::SqliteFloor;
pub(crate) use self::zookeeper::ZooKeeperFloor;
