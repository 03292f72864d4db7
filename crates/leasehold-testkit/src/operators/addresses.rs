//! Services with several addresses, the first of which doesn't work.
//!
//! All working addresses are proxies for the same server.

use std::net::{Ipv4Addr, SocketAddr};

use futures::future::join_all;
use leasehold_core::ErrorKind;
use leasehold_core::config::Resolver;
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use super::helpers::{BusyLock, assert_new_coordinator_locks, assert_short_error, builder};
use crate::Port;
use crate::contract::Access;
use crate::fixture::{Fixture, soon};
use crate::proxy::Proxy;

/// The number of new coordinators in a case. A backend may start at a random address.
const NEW_COORDINATORS: usize = 6;

/// An address that ignores connection requests, like a machine that is switched off.
struct UnreachableAddress {
    listener: TcpListener,
    /// The connection that fills the listener's backlog. The kernel then drops all requests.
    _queued: TcpStream,
}

impl UnreachableAddress {
    async fn new() -> Self {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.bind(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).expect("a free port");
        let listener = socket.listen(0).expect("a listener");
        let queued = TcpStream::connect(listener.local_addr().expect("an address")).await;
        Self { listener, _queued: queued.expect("the backlog has room for a connection") }
    }

    fn endpoint(&self) -> String {
        self.listener.local_addr().expect("an address").to_string()
    }
}

/// A function that turns two addresses into the settings of a backend.
type ToAccess = fn([String; 2]) -> Access;

fn as_host_list(addresses: [String; 2]) -> Access {
    Access::new(addresses)
}

fn as_dns_name(addresses: [String; 2]) -> Access {
    let addresses = addresses.map(|address| address.parse::<SocketAddr>().expect("ip:port"));
    let resolver = Resolver::new(move |_| async move { Ok(addresses.to_vec()) });
    Access { resolver, ..Access::new(["service.invalid:1"]) }
}

pub(super) async fn connect_skips_an_unreachable_host(fixture: Fixture) {
    assert_skips_unreachable(fixture, as_host_list).await;
}

pub(super) async fn connect_skips_a_frozen_host(fixture: Fixture) {
    assert_skips_frozen(fixture, as_host_list).await;
}

pub(super) async fn locks_survive_failover_from_a_frozen_host(fixture: Fixture) {
    assert_locks_survive_failover(fixture, as_host_list).await;
}

pub(super) async fn connect_skips_an_unreachable_resolved_address(fixture: Fixture) {
    assert_skips_unreachable(fixture, as_dns_name).await;
}

pub(super) async fn connect_skips_a_frozen_resolved_address(fixture: Fixture) {
    assert_skips_frozen(fixture, as_dns_name).await;
}

pub(super) async fn locks_survive_failover_between_resolved_addresses(fixture: Fixture) {
    assert_locks_survive_failover(fixture, as_dns_name).await;
}

async fn assert_skips_unreachable(fixture: Fixture, to_access: ToAccess) {
    let unreachable = UnreachableAddress::new().await;
    assert_new_coordinators_lock(&fixture, to_access([unreachable.endpoint(), fixture.service.address()]))
        .await;
}

async fn assert_skips_frozen(fixture: Fixture, to_access: ToAccess) {
    let frozen = Proxy::start(&fixture.service.address()).await;
    frozen.black_hole();
    assert_new_coordinators_lock(&fixture, to_access([frozen.endpoint(), fixture.service.address()])).await;
}

async fn assert_locks_survive_failover(fixture: Fixture, to_access: ToAccess) {
    let fixture = fixture.with_session_kills();
    let server = fixture.service.address();
    let first = Proxy::start(&server).await;
    let second = Proxy::start(&server).await;
    let access = to_access([first.endpoint(), second.endpoint()]);
    // Both sessions must start on the first address.
    second.cut();
    // A backend may use a frozen connection until a request times out.
    let builder = || builder(&fixture, access.clone()).request_timeout(fixture.service.ttl() * 2);
    let holder = fixture.connect(builder()).await;
    let waiter = fixture.connect(builder()).await;
    let busy = BusyLock::new("busy", &holder, &waiter).await;
    second.heal();
    first.black_hole();
    tokio::join!(busy.assert_kept(&fixture), assert_new_coordinators_lock(&fixture, access));
    busy.hand_over().await;
}

async fn assert_new_coordinators_lock(fixture: &Fixture, access: Access) {
    let new = |_| assert_new_coordinator_locks(fixture, builder(fixture, access.clone()));
    join_all((0..NEW_COORDINATORS).map(new)).await;
}

pub(super) async fn the_error_stays_short_when_many_hosts_are_unreachable(fixture: Fixture) {
    let closed: Vec<_> = (0..30).map(|_| Port::reserve().expect("a free port")).collect();
    let connect = builder(&fixture, Access::new(closed.iter().map(Port::endpoint)))
        .connect_timeout(fixture.service.ttl())
        .connect();
    let error = assert_short_error(soon("the connection fails", connect).await, &[ErrorKind::Unavailable]);
    assert!(error.detail().contains("127.0.0.1:"), "no host is named: {error}");
}
