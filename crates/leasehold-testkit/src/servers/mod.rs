//! Real servers for tests: etcd, PostgreSQL, Redis, ZooKeeper, or a custom [`Program`].
//!
//! Each server has its own ports and a new data directory. The server and its data are removed when
//! the fixture is dropped or the test process is killed. Starting a server waits until the server
//! reports being ready. A missing binary fails the test with the name of the package to install;
//! tests are never skipped.
//!
//! ```no_run
//! # async fn test() {
//! use leasehold_testkit::servers::{EtcdServer, ServerOptions, Storage};
//!
//! let etcd = EtcdServer::start(ServerOptions::default().storage(Storage::Disk)).await;
//! let url = format!("etcd://{}", etcd.endpoint());
//! etcd.kill().await; // SIGKILL
//! etcd.restart().await; // the same data, the same port
//! # }
//! ```
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | `LEASEHOLD_ETCD_BIN` | the etcd binary | `etcd` in `PATH` |
//! | `LEASEHOLD_POSTGRES_BIN` | the PostgreSQL binary | the newest of Debian's packages |
//! | `LEASEHOLD_REDIS_BIN` | the Redis binary | `redis-server` in `PATH` |
//! | `LEASEHOLD_JAVA_BIN` | the Java binary | `java` in `PATH` |
//! | `LEASEHOLD_ZOOKEEPER_CLASSPATH` | ZooKeeper's jars | those of Debian's package |
//! | `LEASEHOLD_STRACE_BIN` | the strace binary, for [`SyncFault`] | `strace` in `PATH` |
//! | `LEASEHOLD_DISK_DIR` | directory for [`Storage::Disk`] | first temporary directory on a disk |
//!
//! # Cancel safety
//!
//! * Cancelling a start stops the servers already started.
//! * Cancelling [`kill`](Server::kill), [`respawn`](Server::respawn) or
//!   [`restart`](Server::restart) completes the current step and skips the rest. The server may be
//!   left killed, or running but not yet ready.
//! * Cancelling [`back_up`](Server::back_up) leaves the server paused.
//! * A cancelled request may still be executed.
//! * Methods that only read or wait are cancel safe.

mod backup;
mod cluster;
mod context;
mod error;
mod etcd;
mod http;
mod metrics;
mod options;
mod ports;
mod postgres;
mod program;
mod redis;
mod redis_cluster;
mod resp;
mod sentinel;
mod server;
mod small_disk;
mod storage;
mod sync_fault;
mod wall_clock;
mod watchdog;
mod zookeeper;

pub use cluster::Cluster;
pub use context::LaunchContext;
pub use error::StartError;
pub use etcd::{Etcd, EtcdCluster, EtcdServer};
pub use metrics::Metrics;
pub use options::{ServerOptions, ServerTls, Storage};
pub use postgres::{Postgres, PostgresServer};
pub use program::{Program, ProgramServer, ProgramService, find_program};
pub use redis::{Redis, RedisProtocol, RedisServer};
pub use redis_cluster::{RedisCluster, RedisNode};
pub use resp::{RedisClient, RedisReply};
pub use sentinel::{RedisSentinels, Sentinel};
pub use server::{Server, Service};
pub use small_disk::{fill_disk, free_disk};
pub use sync_fault::SyncFault;
pub use wall_clock::{ClockOffset, WallClock};
pub use zookeeper::{ZooKeeper, ZooKeeperCluster, ZooKeeperServer};

pub(crate) use ports::Port;
pub(crate) use server::poll_until_ok;
