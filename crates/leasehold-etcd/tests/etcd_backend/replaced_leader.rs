//! Keep-alives that a leader from an earlier Raft term acknowledges.
//!
//! A real leader only does this until it notices its successor. To make the fault last, a separate
//! server with the same lease and a lower term plays its part.

use std::task::{Context, Poll};
use std::time::Duration;

use etcd_client::{Client, LeaseGrantOptions};
use leasehold_core::backend::{Clock, LockBackend, SessionOptions};
use leasehold_etcd::EtcdBackend;
use leasehold_fixtures::servers::{EtcdServer, ServerOptions};
use leasehold_fixtures::until;
use leasehold_testkit::soon;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::codegen::{BoxFuture, Service};
use tonic::transport::server::TcpIncoming;
use tonic::transport::{self, Channel, Server};

use crate::fixture::*;

/// A gRPC proxy that sends keep-alives to one server, and all other requests to another.
#[derive(Clone)]
struct Router {
    /// Keep-alives are held back while this is `None`.
    keep_alives: watch::Receiver<Option<Channel>>,
    others: Channel,
}

impl Router {
    /// Returns the proxy's endpoint and its task.
    fn start(self) -> (String, AbortOnDropHandle<()>) {
        let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into()).unwrap();
        let endpoint = incoming.local_addr().unwrap().to_string();
        let serving = async move { Server::builder().serve_with_incoming(self, incoming).await.unwrap() };
        (endpoint, AbortOnDropHandle::new(tokio::spawn(serving)))
    }
}

impl Service<Request<Body>> for Router {
    type Response = Response<Body>;
    type Error = transport::Error;
    type Future = BoxFuture<Self::Response, Self::Error>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let Self { mut keep_alives, others } = self.clone();
        Box::pin(async move {
            let mut channel = if request.uri().path().ends_with("/LeaseKeepAlive") {
                keep_alives.wait_for(Option::is_some).await.unwrap().clone().unwrap()
            } else {
                others
            };

            std::future::poll_fn(|context| channel.poll_ready(context)).await?;
            channel.call(request).await
        })
    }
}

fn channel_to(server: &EtcdServer) -> Channel {
    Channel::from_shared(format!("http://{}", server.endpoint())).unwrap().connect_lazy()
}

async fn term_of(server: &EtcdServer) -> u64 {
    admin(server).await.get("any", None).await.unwrap().header().unwrap().raft_term()
}

async fn check_only_the_current_term_counts(backend_for: impl AsyncFn(&str) -> EtcdBackend) {
    let start = || EtcdServer::start(ServerOptions::default());
    let (replaced, current) = tokio::join!(start(), start());
    while term_of(&current).await <= term_of(&replaced).await {
        current.restart().await;
    }

    let (route, keep_alives) = watch::channel(None);
    let (endpoint, _router) = Router { keep_alives, others: channel_to(&current) }.start();
    let backend = backend_for(&endpoint).await;
    let (clock, clock_handle) = Clock::manual();
    let options = SessionOptions { clock, ..options(TTL) };
    let session = soon(retry_transient(|| backend.open_session(options.clone()))).await;
    let first_deadline = deadline_of(&*session);

    // Give both servers a lease that outlasts the test. Overwriting the session key detaches it.
    let key = format!("{}/!sessions/{}", options.namespace.as_str(), session.id());
    admin(&current).await.put(key, "", None).await.unwrap();
    revoke(&current, &*session).await;
    for server in [&replaced, &current] {
        let same_id = LeaseGrantOptions::new().with_id(i64::from_str_radix(&session.id(), 16).unwrap());
        admin(server).await.lease_grant(LONG_TTL.as_secs() as i64, Some(same_id)).await.unwrap();
    }

    clock_handle.advance(Duration::from_secs(1));
    route.send_replace(Some(channel_to(&replaced)));
    until(async || {
        assert_eq!(deadline_of(&*session), first_deadline, "a replaced leader extended the deadline");
        session.liveness().impending_loss().is_some_and(|loss| loss.to_string().contains("replaced leader"))
    })
    .await;

    route.send_replace(Some(channel_to(&current)));
    until(async || deadline_of(&*session) > first_deadline).await;
}

#[tokio::test]
async fn a_keep_alive_from_an_earlier_term_is_rejected_and_retried() {
    check_only_the_current_term_counts(async |endpoint| backend(endpoint)).await;
}

#[tokio::test]
async fn a_keep_alive_from_an_earlier_term_is_rejected_with_a_provided_client() {
    check_only_the_current_term_counts(async |endpoint| {
        EtcdBackend::from_client(Client::connect([endpoint], None).await.unwrap())
    })
    .await;
}
