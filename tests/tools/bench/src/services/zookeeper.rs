//! The peers and server counters of ZooKeeper.

use std::time::Duration;

use async_trait::async_trait;
use leasehold_fixtures::servers::ZooKeeper;

use super::{Counters, Counts, Members, SERVER, Setup, Started};
use crate::Failure;
use crate::contest::{Contest, Recipe, USUAL_CLIENTS};
use crate::options::{Measurement, Options, Setting};
use crate::peers::{Foreign, Library, Native, Peer, Program};

pub(super) async fn start(options: &Options) -> Result<Started, Failure> {
    // Use production JVM settings instead of the settings for short tests.
    let server = options.setting.server_options().arg("-XX:TieredStopAtLevel=4").arg("-Xmx512m");
    // Deleting the empty directories of one peer would slow the next peer down.
    let server = server.arg("-Dznode.container.checkIntervalMs=86400000");
    // The fixture's limit is below the longest `--ttl`.
    let server = server.config_line("maxSessionTimeout=3600000");
    let members = Members::<ZooKeeper>::start(options.setting, server).await?;

    let status = members.entry().four_letter("srvr").await;
    let version = field(&status, "Zookeeper version:")?.split(['-', ',']).next().unwrap_or_default();
    let direct = members.entry().endpoint();
    let facts = vec![(SERVER, format!("ZooKeeper {version}"))];
    let mut setup = Setup::new(options, direct.clone(), members.pids(), facts, members).await?;
    setup.locks_per_session = 900;

    let endpoint = &setup.endpoint;
    let ttl = options.ttl();
    // The two libraries send different requests, so both warm the server up.
    warm_up(&mut *Native::boxed(Library::Leasehold, &format!("zookeeper://{direct}"), ttl), options).await?;
    let mut curator = Program::start(Foreign::Curator, endpoint, ttl).await;
    warm_up(&mut *curator, options).await?;

    let peers = vec![
        Native::boxed(Library::Leasehold, &format!("zookeeper://{endpoint}"), ttl),
        curator,
        Native::boxed(Library::ZooKeeperClient, endpoint, ttl),
        Program::start(Foreign::Kazoo, endpoint, ttl).await,
        Native::boxed(Library::ZooKeeperBaseline, endpoint, ttl),
    ];
    Ok((setup, peers))
}

/// Acquires each measured recipe, so that the JVMs compile their code.
async fn warm_up(peer: &mut dyn Peer, options: &Options) -> Result<(), Failure> {
    // With long round trips, the acquisitions would take many minutes, and CPU time matters little.
    if options.setting == Setting::Packets {
        return Ok(());
    }

    let mut recipes = vec![(Recipe::Mutex, options.warm)];
    if options.measure.contains(&Measurement::Recipes) {
        // These recipes share most of their code with the mutex.
        recipes.extend(Recipe::OTHERS.map(|recipe| (recipe, options.warm / 4)));
    } else if options.measure.contains(&Measurement::Permits) {
        recipes.push((Recipe::Semaphore, options.warm / 4));
    }

    peer.connect(USUAL_CLIENTS).await?;
    for (recipe, mut left) in recipes {
        let contest = Contest::new(recipe, 0, USUAL_CLIENTS);
        while left > 0 {
            let free = if recipe == Recipe::Mutex { options.rounds } else { 0 };
            peer.free(free).await?;
            left = left.saturating_sub(free + peer.contend(contest, Duration::from_secs(1)).await?.len());
        }
    }
    peer.connect(0).await
}

fn field<'a>(status: &'a str, name: &str) -> Result<&'a str, Failure> {
    let value = status.lines().find_map(|line| line.strip_prefix(name));
    Ok(value.ok_or_else(|| format!("ZooKeeper's status lacks {name:?}: {status}"))?.trim())
}

#[async_trait(?Send)]
impl Counters for Members<ZooKeeper> {
    async fn read(&self, _peer: &str) -> Result<Counts, Failure> {
        let status = self.entry().four_letter("srvr").await;
        self.check_role(field(&status, "Mode:")? == "leader")?;
        let received: f64 = field(&status, "Received:")?.parse()?;
        let sent: f64 = field(&status, "Sent:")?.parse()?;
        let commits = i64::from_str_radix(field(&status, "Zxid:")?.trim_start_matches("0x"), 16)?;
        // Every sent packet is a reply or a watch event.
        Ok(vec![("requests", received), ("commits", commits as f64), ("events", sent - received)])
    }
}
