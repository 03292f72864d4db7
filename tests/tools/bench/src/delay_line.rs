//! A network device that delays IP packets, and so also TCP's handshakes and acknowledgements.
//!
//! # Implementation
//!
//! A TUN device has the *near* address of a subnet, so the kernel hands it every packet for the
//! *far* address. The line swaps the packet's source and destination and sends it back after the
//! delay. As a result, a connection to the far address reaches a listener on the near address, and
//! replies return by the same route.
//!
//! One thread reads and another thread writes, so delays do not add up. All packets have the same
//! delay, and keep their order.
//!
//! The device is not persistent. The kernel removes it, along with its address and route, when the
//! process exits, even after `kill -9`.

use std::net::Ipv4Addr;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use tun_rs::{DeviceBuilder, SyncDevice};

use crate::Failure;

/// The start of 198.18.0.0/15, which RFC 2544 reserves for benchmarks.
const RANGE: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 0);

/// The prefix length of a subnet with four addresses.
const PREFIX: u8 = 30;

/// The number of such subnets in the [`RANGE`].
const SUBNETS: u32 = 1 << 15;

/// Jumbo frames, so that TCP's slow start seldom adds a round trip to a long reply.
const MTU: u16 = 9_000;

/// How many packets can queue up for the reading thread before the kernel starts dropping them.
const QUEUE_LENGTH: u32 = 20_000;

/// The length of an IPv4 header without options. Its last eight bytes are the two addresses.
const HEADER_LENGTH: usize = 20;

/// The addresses of a line, which runs until the process exits.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DelayLine {
    /// The address for listeners.
    pub(crate) near: Ipv4Addr,
    /// The address that clients connect to.
    pub(crate) far: Ipv4Addr,
}

struct Packet {
    due: Instant,
    bytes: Vec<u8>,
}

impl DelayLine {
    /// Starts a line that delays each direction by `delay`.
    pub(crate) fn start(delay: Duration) -> Result<Self, Failure> {
        // Concurrent runs need different subnets.
        let subnet = RANGE.to_bits() + std::process::id() % SUBNETS * 4;
        let near = Ipv4Addr::from_bits(subnet + 1);
        let far = Ipv4Addr::from_bits(subnet + 2);

        let builder = DeviceBuilder::new().ipv4(near, PREFIX, None).mtu(MTU).tx_queue_len(QUEUE_LENGTH);
        let device = builder.build_sync().map_err(|error| {
            format!("cannot create a TUN device: {error}; the setting `packets` needs root and /dev/net/tun")
        })?;

        let reader = Arc::new(device);
        let writer = reader.clone();
        let (sender, in_flight) = mpsc::channel();
        thread::spawn(move || read(&reader, delay, &sender));
        thread::spawn(move || write(&writer, in_flight));
        Ok(Self { near, far })
    }
}

fn read(device: &SyncDevice, delay: Duration, in_flight: &mpsc::Sender<Packet>) {
    let mut buffer = vec![0; MTU.into()];
    loop {
        let length = device.recv(&mut buffer).expect("the TUN device is readable");
        let due = Instant::now() + delay;
        if let Some(bytes) = reflect(&buffer[..length]) {
            in_flight.send(Packet { due, bytes }).expect("the writing thread runs");
        }
    }
}

fn write(device: &SyncDevice, in_flight: mpsc::Receiver<Packet>) {
    for packet in in_flight {
        thread::sleep(packet.due.saturating_duration_since(Instant::now()));
        device.send(&packet.bytes).expect("the TUN device is writable");
    }
}

/// Returns an IPv4 packet with its addresses swapped, and `None` for any other packet.
///
/// The checksums stay valid, because they are sums that include both addresses.
fn reflect(packet: &[u8]) -> Option<Vec<u8>> {
    if packet.len() < HEADER_LENGTH || packet[0] >> 4 != 4 {
        return None;
    }

    let mut reflected = packet.to_vec();
    reflected[HEADER_LENGTH - 8..HEADER_LENGTH].rotate_left(4);
    Some(reflected)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reflecting_an_ipv4_packet_only_swaps_its_addresses() {
        let packet = |source: [u8; 4], target: [u8; 4]| [&[0x45; 12][..], &source, &target, b"data"].concat();
        assert_eq!(reflect(&packet([1, 2, 3, 4], [5, 6, 7, 8])), Some(packet([5, 6, 7, 8], [1, 2, 3, 4])));
    }

    #[test]
    fn non_ipv4_and_truncated_packets_are_dropped() {
        assert_eq!(reflect(&[0x60; 40]), None);
        assert_eq!(reflect(&[0x45; 19]), None);
    }
}
