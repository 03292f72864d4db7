use std::time::Duration;

use async_trait::async_trait;
use etcd_client::{
    Client, Compare, CompareOp, ConnectOptions, Error, GetOptions, Member, MemberAddOptions, Txn, TxnOp,
};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use leasehold_fixtures::servers::{EtcdCluster, EtcdServer, ServerOptions};
use tokio::time::{Instant, sleep, timeout};

use super::{Servers, Service, ServiceKind, any};
use crate::event_log::{EventLog, ObservedEntry};

/// The number of a lease that does not exist.
const NO_LEASE: i64 = 1;

/// The timeout of an administrative request.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Three etcd servers.
#[derive(Debug)]
pub struct EtcdService {
    cluster: EtcdCluster,
}

impl EtcdService {
    /// Starts the cluster.
    pub async fn start(options: ServerOptions) -> Self {
        Self { cluster: EtcdCluster::start(options).await }
    }

    async fn client(&self) -> Result<Client, String> {
        connect(&self.cluster.endpoints()).await.map_err(|error| error.to_string())
    }

    async fn request<T, E: ToString>(
        what: &str,
        request: impl Future<Output = Result<T, E>>,
    ) -> Result<T, String> {
        match timeout(ADMIN_TIMEOUT, request).await {
            Ok(answer) => answer.map_err(|error| format!("{what}: {}", error.to_string())),
            Err(_) => Err(format!("{what}: no answer within {ADMIN_TIMEOUT:?}")),
        }
    }
}

/// Retries a membership change. The cluster refuses changes while a member is disconnected or a
/// learner is behind.
///
/// # Panics
/// If the change is not accepted within a minute.
async fn retry_until_accepted<'a, T>(
    what: &str,
    ask: impl Fn() -> BoxFuture<'a, Result<T, etcd_client::Error>>,
) -> T {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        match EtcdService::request(what, ask()).await {
            Ok(answer) => return answer,
            Err(why) => assert!(Instant::now() < deadline, "{why}"),
        }
        sleep(Duration::from_millis(200)).await;
    }
}

pub(crate) async fn connect(endpoints: &[String]) -> Result<Client, etcd_client::Error> {
    let options = ConnectOptions::new()
        .with_connect_timeout(ADMIN_TIMEOUT)
        .with_keep_alive(ADMIN_TIMEOUT, ADMIN_TIMEOUT);
    Client::connect(endpoints, Some(options)).await
}

#[async_trait]
impl Service for EtcdService {
    fn kind(&self) -> ServiceKind {
        ServiceKind::Etcd
    }

    fn servers(&self) -> &dyn Servers {
        &self.cluster
    }

    async fn end_session(&self, session: &str) -> Result<(), String> {
        let lease = i64::from_str_radix(session, 16).map_err(|error| format!("{session:?}: {error}"))?;
        let mut client = self.client().await?;
        Self::request("revoking a lease", client.lease_revoke(lease)).await.map(drop)
    }

    /// Does nothing if another entry has reused the key.
    async fn delete_entry(&self, entry: &ObservedEntry) -> Result<(), String> {
        let mut client = self.client().await?;
        let created = i64::try_from(entry.order).map_err(|error| error.to_string())?;
        let is_it = Compare::create_revision(entry.key.as_str(), CompareOp::Equal, created);
        let deletion = Txn::new().when([is_it]).and_then([TxnOp::delete(entry.key.as_str(), None)]);
        Self::request("deleting a key", client.txn(deletion)).await.map(drop)
    }

    async fn compact(&self) -> Result<(), String> {
        let mut client = self.client().await?;
        let now = Self::request("reading the revision", client.get("revision", None)).await?;
        let revision = now.header().map_or(0, |header| header.revision());
        Self::request("compacting", client.compact(revision, None)).await.map(drop)
    }

    /// The new member is a learner until it has caught up.
    async fn replace(&self, server: usize) {
        let node = self.cluster.node(server);
        let others = self.cluster.nodes().iter().filter(|other| other.endpoint() != node.endpoint());
        let others: Vec<String> = others.map(EtcdServer::endpoint).collect();
        let members =
            || async { Ok(connect(&others).await?.member_list().await?.members().to_vec()) }.boxed();

        let url = format!("http://{}", node.endpoint());
        let old = retry_until_accepted("listing the members", members).await;
        let old = old.into_iter().find(|member| member.client_urls().contains(&url));
        let Some(old) = old else { panic!("{url} is not a member of its cluster") };

        // Each attempt reads first, because an earlier attempt may have succeeded without a reply.
        let remove = || async {
            if members().await?.iter().any(|member| member.id() == old.id()) {
                connect(&others).await?.member_remove(old.id()).await?;
            }
            Ok(())
        };
        retry_until_accepted("removing a member", || remove().boxed()).await;

        let add = || async {
            let added = members().await?.into_iter().find(|member| member.peer_urls() == old.peer_urls());
            if let Some(added) = added {
                return Ok(added.id());
            }
            let options = MemberAddOptions::new().with_is_learner();
            let added = connect(&others).await?.member_add(old.peer_urls(), Some(options)).await?;
            Ok(added.member().map_or(0, Member::id))
        };
        let learner = retry_until_accepted("adding a learner", || add().boxed()).await;
        node.join().await;

        let promote = || async {
            // The learner exits if it contacts a member that has not yet seen the addition.
            if !node.is_running() {
                node.join().await;
            }
            if members().await?.iter().any(|member| member.id() == learner && member.is_learner()) {
                connect(&others).await?.member_promote(learner).await?;
            }
            Ok(())
        };
        retry_until_accepted("promoting the learner", || promote().boxed()).await;
    }

    /// Probes both a read and a renewal. A leader with a slow disk serves reads, but renews no
    /// lease for seconds.
    async fn serves(&self) -> bool {
        let asked = self.cluster.endpoints().into_iter().map(|endpoint| async move {
            let served = async {
                let mut client = connect(&[endpoint]).await?;
                client.get("probe", None).await?;
                match client.lease_keep_alive(NO_LEASE).await {
                    // The leader returns this error only when able to renew leases.
                    Err(Error::LeaseKeepAliveError(_)) => Ok(()),
                    renewed => renewed.map(drop),
                }
            };
            matches!(timeout(ADMIN_TIMEOUT, served).await, Ok(Ok(())))
        });
        any(asked).await
    }

    fn start_event_log(&self, event_log: EventLog) {
        crate::event_log::etcd::start(self.cluster.endpoints(), &event_log);
    }

    async fn leftovers(&self, namespace: &str) -> Result<Vec<String>, String> {
        let mut client = self.client().await?;
        let options = GetOptions::new().with_prefix().with_keys_only();
        let keys = Self::request("listing keys", client.get(format!("{namespace}/"), Some(options))).await?;
        let mut left: Vec<String> =
            keys.kvs().iter().map(|kv| String::from_utf8_lossy(kv.key()).into_owned()).collect();
        left.retain(|key| !key.ends_with("!format"));
        let leases = Self::request("listing leases", client.leases()).await?;
        left.extend(leases.leases().iter().map(|lease| format!("lease {:x}", lease.id())));
        Ok(left)
    }

    async fn watches(&self) -> Vec<String> {
        let mut left = Vec::new();
        for (server, watches) in self.watchers().await.into_iter().enumerate() {
            match watches {
                Some(0.0) => {}
                Some(watches) => left.push(format!("{watches} watches at server {server}")),
                None => left.push(format!("server {server} does not report its watches")),
            }
        }
        left
    }

    async fn object_counts(&self, namespace: &str) -> Vec<(String, f64)> {
        let mut counts = Vec::new();
        if let Ok(mut client) = self.client().await {
            let options = GetOptions::new().with_prefix().with_count_only();
            let keys =
                Self::request("counting keys", client.get(format!("{namespace}/"), Some(options))).await;
            counts.extend(keys.ok().map(|keys| ("keys".to_owned(), keys.count() as f64)));
        }
        let watchers: Option<Vec<f64>> = self.watchers().await.into_iter().collect();
        counts.extend(watchers.map(|watchers| ("watches".to_owned(), watchers.iter().sum())));
        counts
    }
}

impl EtcdService {
    /// Returns each member's watch count, or `None` without a reply.
    async fn watchers(&self) -> Vec<Option<f64>> {
        let mut watchers = Vec::new();
        for node in self.cluster.nodes() {
            let metrics = timeout(ADMIN_TIMEOUT, node.try_metrics()).await.ok().and_then(Result::ok);
            watchers.push(metrics.map(|metrics| metrics.sum("etcd_debugging_mvcc_watcher_total")));
        }
        watchers
    }
}
