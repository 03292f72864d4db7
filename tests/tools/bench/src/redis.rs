//! The peers and server counters of Redis.

use async_trait::async_trait;
use leasehold_fixtures::servers::RedisServer;

use crate::Failure;
use crate::floors::RedisFloor;
use crate::machine::first_output_line;
use crate::options::Setting;
use crate::peers::{Peer, Program, Rslock, SingleKey};
use crate::run::{Counts, Setup, Target};

pub(crate) async fn set_up(setting: Setting) -> Result<Setup, Failure> {
    let server = RedisServer::try_start(setting.server_options()).await?;
    let facts = vec![
        ("server", first_output_line("redis-server", "--version")),
        ("persistence", "appended and synced at every write".into()),
    ];
    let mut setup = Setup::new(setting, server, facts, |server| server).await?;
    let endpoint = setup.endpoint.clone();
    setup.peers.push(Box::new(RedisFloor::open(&endpoint).await?));
    if setting == Setting::Loopback {
        setup.peers.push(Box::new(RedisFloor::open_on_own_thread(&endpoint).await?));
        for floor in RedisFloor::open_reduced(&endpoint).await? {
            setup.peers.push(Box::new(floor));
        }
    }
    let url = format!("redis://{endpoint}");
    setup.add_leasehold(&url).await?;
    setup.peers.push(Box::new(SingleKey::connect(url).await?));
    setup.peers.push(Box::new(Rslock::new(endpoint.clone())));
    setup.add("redis-py", Program::redis_py(&endpoint).await);
    Ok(setup)
}

#[async_trait]
impl Target for RedisServer {
    /// Returns the number of requests and the server's time spent on them.
    async fn counts(&self, client: &dyn Peer) -> Result<Counts, Failure> {
        let (mut requests, mut busy) = (0, 0.0);
        for command in client.commands() {
            requests += self.command_calls(command).await;
            busy += self.command_time(command).await.as_secs_f64() * 1e6;
        }
        Ok(vec![("requests", requests as f64), ("µs busy", busy)])
    }
}
