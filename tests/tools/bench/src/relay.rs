//! A TCP relay that stands in for a network, by delaying both directions.
//!
//! The relay delays either the bytes of each connection, or the packets between the clients and
//! itself. The servers listen only on loopback, so the clients need the relay in both cases.
//!
//! The relay is a separate process, so its CPU time counts for neither client nor server.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use leasehold_fixtures::process::Worker;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::mpsc;
use tokio::try_join;

use crate::Failure;
use crate::delay_line::DelayLine;
use crate::results::Spread;
use crate::timer::Timer;

/// The delay of the bytes in each direction. Sockets and wake-ups add to it, as on a network.
const DELAY: Duration = Duration::from_micros(500);

/// The time for the echoes that measure the round trip.
const ECHO_TIME: Duration = Duration::from_millis(600);

/// The fewest echoes that measure the round trip.
const MIN_ECHOES: usize = 5;

/// The place of the delay.
#[derive(Clone, Copy)]
enum Link {
    /// The relay holds the bytes back, but acknowledges them at once.
    Bytes,
    /// The clients reach the relay through a delay line.
    Packets(DelayLine),
}

/// A running relay. Dropping it terminates the process.
pub(crate) struct Relay {
    pub(crate) endpoint: String,
    /// The median round trip of an echo through the relay.
    pub(crate) round_trip: Duration,
    _process: Worker,
}

impl Relay {
    /// Starts a relay that delays bytes, or packets for a round trip of `packets` milliseconds.
    pub(crate) async fn start(server: &str, packets: Option<u64>) -> Result<Self, Failure> {
        let mut arguments = vec!["relay".to_owned(), server.to_owned()];
        arguments.extend(packets.map(|millis| format!("--packets={millis}")));
        let mut process = Worker::start(std::env::current_exe()?, arguments);

        // A relay that fails prints the reason to the shared standard error.
        let ready = process.line().await.unwrap_or_default();
        let (endpoint, micros) = ready.split_once(' ').ok_or("the relay did not start")?;
        let round_trip = Duration::from_micros(micros.parse()?);
        Ok(Self { endpoint: endpoint.to_owned(), round_trip, _process: process })
    }
}

/// Runs the relay's process.
pub(crate) async fn serve(server: SocketAddr, packets: Option<u64>) -> Result<(), Failure> {
    let link = match packets {
        None => Link::Bytes,
        Some(millis) => Link::Packets(DelayLine::start(Duration::from_millis(millis) / 2)?),
    };
    println!("{} {}", listen(server, link)?, echo_time(link).await?.as_micros());
    std::future::pending().await
}

/// Starts to relay connections to `server`, and returns the address for the clients.
fn listen(server: SocketAddr, link: Link) -> io::Result<SocketAddr> {
    let host = match link {
        Link::Bytes => Ipv4Addr::LOCALHOST,
        Link::Packets(line) => line.near,
    };
    let socket = TcpSocket::new_v4()?;
    socket.bind((host, 0).into())?;
    // A peer may open a connection for each of its locks at once.
    let listener = socket.listen(4_096)?;

    let mut address = listener.local_addr()?;
    let mut delay = DELAY;
    if let Link::Packets(line) = link {
        address.set_ip(line.far.into());
        delay = Duration::ZERO;
    }

    tokio::spawn(async move {
        loop {
            let (mut client, _) = listener.accept().await.expect("`ulimit -n` allows another connection");
            // An error closes both connections.
            tokio::spawn(async move {
                let mut server = TcpStream::connect(server).await?;
                client.set_nodelay(true)?;
                server.set_nodelay(true)?;
                let client = client.split();
                let server = server.split();
                try_join!(forward(client.0, server.1, delay), forward(server.0, client.1, delay))
            });
        }
    });
    Ok(address)
}

/// Copies the bytes and the end of a stream. Reads on during a delay, so delays do not add up.
async fn forward(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>, delay: Duration) -> io::Result<()> {
    let (sender, mut in_flight) = mpsc::unbounded_channel::<(Instant, Vec<u8>)>();
    let read = async move {
        let mut buffer = vec![0; 64 * 1024];
        loop {
            let length = from.read(&mut buffer).await?;
            if sender.send((Instant::now() + delay, buffer[..length].to_vec())).is_err() || length == 0 {
                return Ok(());
            }
        }
    };

    let write = async {
        let mut timer = Timer::new()?;
        while let Some((due, bytes)) = in_flight.recv().await {
            timer.sleep(due.saturating_duration_since(Instant::now())).await?;
            to.write_all(&bytes).await?;
        }
        to.shutdown().await
    };

    try_join!(read, write).map(drop)
}

/// Returns the median time of an echo through a relay.
async fn echo_time(link: Link) -> Result<Duration, Failure> {
    let echo = std::net::TcpListener::bind("127.0.0.1:0")?;
    let relay = listen(echo.local_addr()?, link)?;
    std::thread::spawn(move || echo.accept().and_then(|(stream, _)| io::copy(&mut &stream, &mut &stream)));
    let times = tokio::task::spawn_blocking(move || {
        let mut stream = std::net::TcpStream::connect(relay)?;
        let began = Instant::now();
        let mut times = Vec::new();
        while times.len() < MIN_ECHOES || began.elapsed() < ECHO_TIME {
            let sent = Instant::now();
            stream.write_all(&[0])?;
            stream.read_exact(&mut [0])?;
            times.push(sent.elapsed().as_secs_f64());
        }
        io::Result::Ok(times)
    });
    Ok(Duration::from_secs_f64(Spread::of(times.await??).expect("there are echoes").median))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn both_directions_are_delayed() {
        assert!(echo_time(Link::Bytes).await.unwrap() >= DELAY * 2);
    }

    #[tokio::test]
    #[ignore = "needs root and /dev/net/tun"]
    async fn delay_line_also_delays_a_handshake() {
        let delay = Duration::from_millis(10);
        let link = Link::Packets(DelayLine::start(delay).unwrap());
        assert!(echo_time(link).await.unwrap() >= delay * 2);

        let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let relay = listen(server.local_addr().unwrap(), link).unwrap();
        let began = Instant::now();
        TcpStream::connect(relay).await.unwrap();
        assert!(began.elapsed() >= delay * 2);
    }
}
