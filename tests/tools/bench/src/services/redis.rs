//! The peers and server counters of Redis.

use async_trait::async_trait;
use leasehold_fixtures::servers::RedisServer;

use super::{Counters, Counts, SERVER, Setup, Started};
use crate::Failure;
use crate::options::Options;
use crate::peers::{Foreign, Library, Native, Program};

pub(super) async fn start(options: &Options) -> Result<Started, Failure> {
    let server = RedisServer::try_start(options.setting.server_options()).await?;

    let info = server.command(&["INFO", "server"]).await.text();
    let version = info.lines().find_map(|line| line.strip_prefix("redis_version:"));
    let facts = vec![
        (SERVER, format!("Redis {}", version.ok_or("Redis reports no version")?)),
        ("persistence", "appended and synced at every write".into()),
    ];
    let setup = Setup::new(options, server.endpoint(), [server.pid()], facts, server).await?;

    let url = format!("redis://{}", setup.endpoint);
    let ttl = options.ttl();
    let peers = vec![
        Native::boxed(Library::Leasehold, &url, ttl),
        Native::boxed(Library::Rslock, &url, ttl),
        Program::start(Foreign::RedisPy, &setup.endpoint, ttl).await,
        Native::boxed(Library::SingleKey, &url, ttl),
        Native::boxed(Library::RedisBaseline, &url, ttl),
    ];
    Ok((setup, peers))
}

#[async_trait(?Send)]
impl Counters for RedisServer {
    async fn read(&self, peer: &str) -> Result<Counts, Failure> {
        // The server also counts the commands inside a script, and some scripts call `SET`.
        let sends_set = [Library::Rslock.name(), Foreign::RedisPy.name()].contains(&peer);
        let mut requests = 0;
        for command in
            ["evalsha", "eval", "subscribe", "unsubscribe"].into_iter().chain(sends_set.then_some("set"))
        {
            requests += self.command_calls(command).await;
        }
        Ok(vec![("requests", requests as f64)])
    }
}
