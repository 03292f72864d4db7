//! Tests of the proxy's faults, with an echo server.

#![cfg(target_os = "linux")]

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::{Duration, Instant};

use leasehold_testkit::proxy::{Frame, Framing, Proxy};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// Long enough for any data to arrive over the loopback interface.
const QUIET_PERIOD: Duration = Duration::from_millis(150);

/// A server that echoes and records all received bytes.
struct Echo {
    endpoint: String,
    received: watch::Receiver<Vec<u8>>,
}

impl Echo {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = listener.local_addr().unwrap().to_string();
        let (sender, received) = watch::channel(Vec::new());
        let sender = Arc::new(sender);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(Self::serve(stream, Arc::clone(&sender)));
            }
        });
        Self { endpoint, received }
    }

    async fn serve(mut stream: TcpStream, received: Arc<watch::Sender<Vec<u8>>>) {
        let mut buffer = [0; 4096];
        while let Ok(length @ 1..) = stream.read(&mut buffer).await {
            received.send_modify(|all| all.extend_from_slice(&buffer[..length]));
            if stream.write_all(&buffer[..length]).await.is_err() {
                break;
            }
        }
    }

    async fn until_received(&self, all: &[u8]) {
        self.received.clone().wait_for(|received| received == all).await.unwrap();
    }

    fn received(&self) -> Vec<u8> {
        self.received.borrow().clone()
    }
}

async fn pair() -> (Echo, Proxy) {
    let echo = Echo::start().await;
    let proxy = Proxy::start(&echo.endpoint).await;
    (echo, proxy)
}

/// Returns a server, its proxy, and a client that has received the echo of `text`.
async fn after_echo(text: &str) -> (Echo, Proxy, TcpStream) {
    let (echo, proxy) = pair().await;
    let mut client = connect(&proxy).await;
    assert_echo(&mut client, text).await;
    (echo, proxy, client)
}

async fn connect(proxy: &Proxy) -> TcpStream {
    TcpStream::connect(proxy.endpoint()).await.unwrap()
}

async fn send(client: &mut TcpStream, text: &str) {
    client.write_all(text.as_bytes()).await.unwrap();
}

async fn receive(client: &mut TcpStream, text: &str) {
    let mut buffer = vec![0; text.len()];
    client.read_exact(&mut buffer).await.unwrap();
    assert_eq!(String::from_utf8(buffer).unwrap(), text);
}

async fn assert_echo(client: &mut TcpStream, text: &str) {
    send(client, text).await;
    receive(client, text).await;
}

async fn is_silent(client: &mut TcpStream) -> bool {
    tokio::time::timeout(QUIET_PERIOD, client.read_u8()).await.is_err()
}

/// Reads until the connection closes. Returns the number of bytes read and the error, if any.
async fn read_until_closed(client: &mut TcpStream) -> (usize, Option<ErrorKind>) {
    let mut rest = Vec::new();
    let error = client.read_to_end(&mut rest).await.err().map(|error| error.kind());
    (rest.len(), error)
}

#[tokio::test]
async fn data_and_half_closes_are_forwarded() {
    let (echo, proxy, mut client) = after_echo("hello").await;
    assert_eq!(proxy.counts().accepted, 1);
    assert_eq!(proxy.connections(), 1);
    // The reply to the last request still arrives after a half-close.
    send(&mut client, "last").await;
    client.shutdown().await.unwrap();
    receive(&mut client, "last").await;
    assert_eq!(read_until_closed(&mut client).await, (0, None));
    proxy.wait_until(|counts| counts.connections == 0).await;
    assert_eq!(echo.received(), b"hellolast");
}

#[tokio::test]
async fn forwards_payloads_larger_than_the_socket_buffer() {
    let (_echo, proxy) = pair().await;
    let (mut from, mut to) = connect(&proxy).await.into_split();
    let sent: Vec<u8> = (0..40_000_000u32).map(|i| (i % 251) as u8).collect();
    let copy = sent.clone();
    let sending = tokio::spawn(async move { to.write_all(&copy).await.map(|()| to) });
    let mut received = vec![0; sent.len()];
    from.read_exact(&mut received).await.unwrap();
    assert!(received == sent);
    sending.await.unwrap().unwrap();
}

#[tokio::test]
async fn cut_closes_connections_and_refuses_new_ones_until_healed() {
    let (_echo, proxy, mut client) = after_echo("before").await;
    for _ in 0..20 {
        proxy.cut();
        assert_eq!(proxy.connections(), 0);
        assert_eq!(read_until_closed(&mut client).await, (0, None));
        let refused = TcpStream::connect(proxy.endpoint()).await.unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
        proxy.heal();
        client = connect(&proxy).await;
        assert_echo(&mut client, "after").await;
    }
}

#[tokio::test]
async fn reset_causes_connection_reset() {
    let (_echo, proxy, mut client) = after_echo("before").await;
    proxy.reset();
    assert_eq!(read_until_closed(&mut client).await, (0, Some(ErrorKind::ConnectionReset)));
}

#[tokio::test]
async fn black_hole_stalls_traffic_without_losing_data() {
    let (echo, proxy, mut client) = after_echo("before").await;
    proxy.black_hole();
    send(&mut client, "inside").await;
    let mut other = connect(&proxy).await;
    send(&mut other, "other").await;
    assert!(is_silent(&mut client).await);
    assert!(is_silent(&mut other).await);
    assert_eq!(echo.received(), b"before");
    proxy.heal();
    receive(&mut client, "inside").await;
    receive(&mut other, "other").await;
}

#[tokio::test]
async fn a_black_hole_hides_that_the_server_closed() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = Proxy::start(&listener.local_addr().unwrap().to_string()).await;
    let mut client = connect(&proxy).await;
    let (server, _) = listener.accept().await.unwrap();
    proxy.black_hole();
    drop(server);
    assert!(is_silent(&mut client).await);
    proxy.heal();
    assert_eq!(read_until_closed(&mut client).await, (0, None));
}

#[tokio::test]
async fn hold_requests_affects_only_existing_connections() {
    let (echo, proxy, mut client) = after_echo("before,").await;
    proxy.hold_requests();
    send(&mut client, "held,").await;
    assert_eq!(proxy.wait_until(|counts| counts.held_bytes > 0).await.held_bytes, 5);
    let mut other = connect(&proxy).await;
    assert_echo(&mut other, "new,").await;
    assert!(is_silent(&mut client).await);
    assert_eq!(echo.received(), b"before,new,");
    proxy.release();
    receive(&mut client, "held,").await;
    assert_eq!(proxy.wait_until(|counts| counts.held_bytes == 0).await.held_bytes, 0);
    assert_eq!(echo.received(), b"before,new,held,");
}

/// A client can be connected before the proxy has accepted the connection.
#[tokio::test]
async fn a_fault_applies_to_connections_not_yet_accepted() {
    let (echo, proxy) = pair().await;
    for _ in 0..50 {
        let mut client = connect(&proxy).await;
        proxy.hold_requests();
        send(&mut client, "held").await;
        proxy.wait_until(|counts| counts.held_bytes == 4).await;
        proxy.cut();
        proxy.heal();
    }
    assert_eq!(echo.received(), b"");
}

#[tokio::test]
async fn held_requests_reach_the_server_after_the_client_disconnects() {
    let (echo, proxy, mut client) = after_echo("before,").await;
    proxy.hold_requests();
    send(&mut client, "late,").await;
    proxy.wait_until(|counts| counts.held_bytes > 0).await;
    drop(client);
    assert_echo(&mut connect(&proxy).await, "new,").await;
    proxy.release();
    echo.until_received(b"before,new,late,").await;
    proxy.wait_until(|counts| counts.connections == 0).await;
}

#[tokio::test]
async fn close_clients_disconnects_clients_and_keeps_held_requests() {
    let (echo, proxy, mut client) = after_echo("before,").await;
    proxy.hold_requests();
    send(&mut client, "late,").await;
    proxy.wait_until(|counts| counts.held_bytes > 0).await;
    proxy.close_clients();
    assert_eq!(read_until_closed(&mut client).await, (0, None));
    // After `close_clients`, neither new data nor the client's close reaches the server.
    let _ = client.write_all(b"too late,").await;
    drop(client);
    assert_echo(&mut connect(&proxy).await, "new,").await;
    proxy.release();
    echo.until_received(b"before,new,late,").await;
    tokio::time::sleep(QUIET_PERIOD).await;
    assert_eq!(echo.received(), b"before,new,late,");
    proxy.wait_until(|counts| counts.connections == 1).await;
    proxy.cut();
    assert_eq!(proxy.connections(), 0);
}

#[tokio::test]
async fn heal_closes_only_the_connections_that_lost_replies() {
    let (echo, proxy) = pair().await;
    let mut client = connect(&proxy).await;
    let mut unaffected = connect(&proxy).await;
    assert_echo(&mut client, "before,").await;
    proxy.drop_replies();
    send(&mut client, "unheard,").await;
    let counts = proxy.wait_until(|counts| counts.swallowed_bytes > 0).await;
    assert_eq!(counts.swallowed_bytes, 8);
    assert_eq!(echo.received(), b"before,unheard,");
    assert!(is_silent(&mut client).await);
    assert_echo(&mut connect(&proxy).await, "new,").await;
    proxy.heal();
    assert_eq!(read_until_closed(&mut client).await, (0, None));
    assert_echo(&mut unaffected, "still,").await;
}

/// A protocol such as ZooKeeper's relies on a stream without gaps.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drop_replies_never_leaves_a_gap_in_a_surviving_connection() {
    let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = Proxy::start(&server.local_addr().unwrap().to_string()).await;
    let open = async || (connect(&proxy).await, server.accept().await.unwrap().0);

    for _ in 0..300 {
        // The proxy waits until it has closed this connection.
        let (_broken, mut to_broken) = open().await;
        let (mut client, mut to_client) = open().await;
        let swallowed = proxy.counts().swallowed_bytes;
        proxy.drop_replies();
        to_broken.write_all(b"0").await.unwrap();
        proxy.wait_until(|counts| counts.swallowed_bytes > swallowed).await;

        // The first byte races with the healing.
        let racing = tokio::spawn(async move { to_client.write_all(b"1").await.map(|()| to_client) });
        proxy.heal();
        if let Ok(mut to_client) = racing.await.unwrap() {
            let _ = to_client.write_all(b"2").await;
        }
        assert_ne!(client.read_u8().await.ok(), Some(b'2'));
    }
}

#[tokio::test]
#[ignore = "needs an idle machine"]
async fn delay_adds_latency_in_both_directions() {
    let (_echo, proxy, mut client) = after_echo("before").await;
    let delay = Duration::from_millis(100);
    proxy.delay(delay);
    let start = Instant::now();
    for part in ["one", "two", "three"] {
        send(&mut client, part).await;
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    receive(&mut client, "onetwothree").await;
    let took = start.elapsed();
    assert!(took >= delay * 2, "{took:?}");
    assert!(took < delay * 6, "the delays add up: {took:?}");
    proxy.delay(Duration::ZERO);
    let start = Instant::now();
    assert_echo(&mut client, "after").await;
    assert!(start.elapsed() < delay);
}

#[tokio::test]
async fn cut_after_reply_bytes_still_delivers_the_request() {
    let (echo, proxy) = pair().await;
    let mut all = Vec::new();
    for allowed in 0..6 {
        proxy.cut_after_reply_bytes(allowed);
        let mut client = connect(&proxy).await;
        send(&mut client, "sixby!").await;
        assert_eq!(read_until_closed(&mut client).await, (allowed, None));
        all.extend_from_slice(b"sixby!");
        assert_eq!(echo.received(), all);
    }
    proxy.cut_after_reply_bytes(6);
    let mut client = connect(&proxy).await;
    assert_echo(&mut client, "sixby!").await;
    assert!(is_silent(&mut client).await, "no cut until the limit is exceeded");
    send(&mut client, "x").await;
    assert_eq!(read_until_closed(&mut client).await, (0, None));
}

#[tokio::test]
async fn cut_after_request_bytes_truncates_the_request() {
    let (echo, proxy) = pair().await;
    proxy.cut_after_request_bytes(4);
    for _ in 0..2 {
        let mut client = connect(&proxy).await;
        send(&mut client, "sixby!").await;
        let (echoed, error) = read_until_closed(&mut client).await;
        assert!(echoed <= 4 && error.is_none(), "{echoed} {error:?}");
    }
    echo.until_received(b"sixbsixb").await;
    proxy.heal();
    assert_echo(&mut connect(&proxy).await, "whole again").await;
}

#[tokio::test]
async fn cut_once_affects_only_the_next_connection() {
    let (_echo, proxy) = pair().await;
    let mut existing = connect(&proxy).await;
    proxy.cut_once_after_reply_bytes(2);
    let mut first = connect(&proxy).await;
    let mut second = connect(&proxy).await;
    send(&mut first, "four").await;
    assert_eq!(read_until_closed(&mut first).await, (2, None));
    assert_echo(&mut second, "four").await;
    assert_echo(&mut existing, "four").await;
}

#[tokio::test]
async fn connections_are_reset_while_the_server_is_down() {
    // Use another proxy as the server, because it keeps its port while refusing connections.
    let (_echo, server) = pair().await;
    let proxy = Proxy::start(&server.endpoint()).await;
    server.cut();
    // The reset comes while the client connects, or after.
    let met = match TcpStream::connect(proxy.endpoint()).await {
        Ok(mut client) => read_until_closed(&mut client).await.1,
        Err(error) => Some(error.kind()),
    };
    assert_eq!(met, Some(ErrorKind::ConnectionReset));
    server.heal();
    assert_echo(&mut connect(&proxy).await, "up").await;
}

/// Renewals must pass through the proxy even while the application blocks its runtime.
#[test]
fn works_while_the_test_blocks_its_runtime() {
    let echo_runtime = tokio::runtime::Runtime::new().unwrap();
    let echo = echo_runtime.block_on(Echo::start());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let proxy = runtime.block_on(Proxy::start(&echo.endpoint));
    // The runtime is not driven any more.
    use std::io::{Read, Write};
    let mut client = std::net::TcpStream::connect(proxy.endpoint()).unwrap();
    client.write_all(b"hello").unwrap();
    let mut buffer = [0; 5];
    client.read_exact(&mut buffer).unwrap();
    assert_eq!(&buffer, b"hello");
    proxy.cut();
    assert_eq!(client.read(&mut buffer).unwrap(), 0);
}

#[tokio::test]
async fn a_dropped_proxy_closes_its_connections_and_port() {
    let (_echo, proxy, mut client) = after_echo("before").await;
    let endpoint = proxy.endpoint();
    drop(proxy);
    assert_eq!(read_until_closed(&mut client).await.0, 0);
    assert!(TcpStream::connect(endpoint).await.is_err());
}

#[tokio::test]
async fn several_tasks_can_wait_for_a_connection_count() {
    let (_echo, proxy) = pair().await;
    let proxy = Arc::new(proxy);
    let waiters = [1, 2, 3].map(|connections| {
        let proxy = Arc::clone(&proxy);
        tokio::spawn(async move { proxy.wait_until(|counts| counts.connections >= connections).await })
    });
    let _clients = [connect(&proxy).await, connect(&proxy).await, connect(&proxy).await];
    for waiter in waiters {
        waiter.await.unwrap();
    }
}

#[tokio::test]
async fn held_replies_arrive_after_healing() {
    let (echo, proxy, mut client) = after_echo("a").await;
    proxy.hold_replies();
    send(&mut client, "late").await;
    echo.until_received(b"alate").await;
    assert_echo(&mut connect(&proxy).await, "new").await;
    assert!(is_silent(&mut client).await);
    proxy.heal();
    receive(&mut client, "late").await;
}

/// A protocol of lines, in which notifications begin with `!`.
#[derive(Default)]
struct Lines;

impl Framing for Lines {
    fn next_frame(&mut self, bytes: &[u8]) -> Option<Frame> {
        let length = bytes.iter().position(|byte| *byte == b'\n')? + 1;
        Some(Frame { length, is_notification: bytes.starts_with(b"!") })
    }
}

#[tokio::test]
async fn drop_notifications_drops_only_notifications_until_healed() {
    let echo = Echo::start().await;
    let proxy = Proxy::start_with_framing::<Lines>(&echo.endpoint).await;
    let mut client = connect(&proxy).await;
    send(&mut client, "!first\n!sec").await;
    receive(&mut client, "!first\n").await;
    proxy.drop_notifications();
    send(&mut client, "ond\nreply\n").await;
    receive(&mut client, "reply\n").await;
    proxy.heal();
    send(&mut client, "!third\nincomplete").await;
    client.shutdown().await.unwrap();
    receive(&mut client, "!third\nincomplete").await;
}
