//! A TCP relay that stands in for a network, by delaying both directions.
//!
//! The relay is a separate process, so its CPU time counts for neither client nor server.

use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use leasehold_fixtures::process::Worker;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::mpsc;
use tokio::try_join;

use crate::Failure;
use crate::results::Spread;
use crate::timer::Timer;

/// The delay of each direction. Sockets and wake-ups add to it, as on a real network.
const DELAY: Duration = Duration::from_micros(500);

/// A running relay. Dropping it ends the process.
pub(crate) struct Relay {
    pub(crate) endpoint: String,
    /// The median round trip of an echo through the relay.
    pub(crate) round_trip: Duration,
    _process: Worker,
}

impl Relay {
    pub(crate) async fn start(server: &str) -> Result<Self, Failure> {
        let mut process = Worker::start(std::env::current_exe()?, ["relay", server]);
        let ready = process.expect("ready").await;
        let (endpoint, micros) = ready.split_once(' ').ok_or("the relay did not start")?;
        let round_trip = Duration::from_micros(micros.parse()?);
        Ok(Self { endpoint: endpoint.to_owned(), round_trip, _process: process })
    }
}

/// Runs the relay's process.
pub(crate) async fn serve(server: SocketAddr) -> Result<(), Failure> {
    println!("ready {} {}", listen(server)?, echo_time().await?.as_micros());
    std::future::pending().await
}

/// Starts to relay connections to `server`, and returns the relay's address.
fn listen(server: SocketAddr) -> io::Result<SocketAddr> {
    let socket = TcpSocket::new_v4()?;
    socket.bind(([127, 0, 0, 1], 0).into())?;
    // A peer may open a connection for each of its locks at once.
    let listener = socket.listen(4_096)?;
    let address = listener.local_addr()?;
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
                try_join!(forward(client.0, server.1), forward(server.0, client.1))
            });
        }
    });
    Ok(address)
}

/// Copies the bytes and the end of a stream. Reads on during a delay, so delays do not add up.
async fn forward(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>) -> io::Result<()> {
    let (sender, mut in_flight) = mpsc::unbounded_channel::<(Instant, Vec<u8>)>();
    let read = async move {
        let mut buffer = vec![0; 64 * 1024];
        loop {
            let length = from.read(&mut buffer).await?;
            if sender.send((Instant::now() + DELAY, buffer[..length].to_vec())).is_err() || length == 0 {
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
async fn echo_time() -> Result<Duration, Failure> {
    let echo = std::net::TcpListener::bind("127.0.0.1:0")?;
    let relay = listen(echo.local_addr()?)?;
    std::thread::spawn(move || echo.accept().and_then(|(stream, _)| io::copy(&mut &stream, &mut &stream)));
    let times = tokio::task::spawn_blocking(move || {
        let mut stream = std::net::TcpStream::connect(relay)?;
        let time_echo = |_| {
            let sent = Instant::now();
            stream.write_all(&[0])?;
            stream.read_exact(&mut [0])?;
            Ok(sent.elapsed().as_secs_f64())
        };
        (0..500).map(time_echo).collect::<io::Result<Vec<_>>>()
    });
    Ok(Duration::from_secs_f64(Spread::of(times.await??).expect("there are echoes").median))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn both_directions_are_delayed() {
        assert!(echo_time().await.unwrap() >= DELAY * 2);
    }
}
