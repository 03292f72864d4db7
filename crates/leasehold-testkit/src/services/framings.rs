//! The protocols of the servers, as far as a proxy needs them to recognise notifications.

use std::collections::HashSet;

use crate::proxy::{Frame, Framing};

/// The frames of HTTP/2. A notification is a `WatchResponse` with events.
///
/// The client never returns the flow control credit for dropped frames. Its window of more than a
/// megabyte is enough for a test.
#[derive(Debug, Default)]
pub struct EtcdFraming {
    /// The open streams that have delivered data. The first message of a stream is always a reply.
    streams: HashSet<[u8; 4]>,
}

impl Framing for EtcdFraming {
    fn next_frame(&mut self, bytes: &[u8]) -> Option<Frame> {
        const DATA: u8 = 0;
        const HEADERS: u8 = 1;
        const RST_STREAM: u8 = 3;
        let (header, rest) = bytes.split_first_chunk::<9>()?;
        let [high, middle, low, kind, _flags, stream @ ..] = *header;
        let payload = rest.get(..u32::from_be_bytes([0, high, middle, low]) as usize)?;
        if matches!(kind, HEADERS | RST_STREAM) {
            self.streams.remove(&stream);
        }
        let is_later_data = kind == DATA && !self.streams.insert(stream);
        let is_notification = is_later_data && has_events(payload) == Some(true);
        Some(Frame { length: header.len() + payload.len(), is_notification })
    }
}

/// Returns `true` if a gRPC message has the field `events`, or `None` if `payload` is not exactly
/// one message.
fn has_events(payload: &[u8]) -> Option<bool> {
    const EVENTS: u64 = 11;
    const LENGTH_DELIMITED: u64 = 2;
    let ([_compressed, length @ ..], mut fields) = payload.split_first_chunk::<5>()?;
    if u32::from_be_bytes(*length) as usize != fields.len() {
        return None;
    }
    while !fields.is_empty() {
        // etcd's messages have only two wire types. A varint is the value, or the value's length.
        let (key, number) = (take_varint(&mut fields)?, take_varint(&mut fields)?);
        if key >> 3 == EVENTS {
            return Some(true);
        }
        if key & 7 == LENGTH_DELIMITED {
            fields = fields.get(usize::try_from(number).ok()?..)?;
        }
    }
    Some(false)
}

fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let (varint, rest) = bytes.split_at(bytes.iter().position(|byte| *byte < 0x80)? + 1);
    *bytes = rest;
    Some(varint.iter().rev().fold(0, |number, byte| number << 7 | u64::from(byte & 0x7f)))
}

/// ZooKeeper's packets: a length, then the id of the request. A watch event has the id -1.
#[derive(Debug, Default)]
pub struct ZooKeeperFraming;

impl Framing for ZooKeeperFraming {
    fn next_frame(&mut self, bytes: &[u8]) -> Option<Frame> {
        let (header, rest) = bytes.split_first_chunk()?;
        let packet = rest.get(..u32::from_be_bytes(*header) as usize)?;
        let is_notification = packet.starts_with(&(-1_i32).to_be_bytes());
        Some(Frame { length: header.len() + packet.len(), is_notification })
    }
}

/// The values of RESP2. A notification is an array that begins with `message`.
#[derive(Debug, Default)]
pub struct RedisFraming;

impl Framing for RedisFraming {
    fn next_frame(&mut self, bytes: &[u8]) -> Option<Frame> {
        let (mut length, mut missing_values) = (0, 1);
        while missing_values > 0 {
            let rest = bytes.get(length..)?;
            let line = &rest[..rest.windows(2).position(|end| end == b"\r\n")?];
            length += line.len() + 2;
            missing_values -= 1;
            let (kind, text) = line.split_first()?;
            // A null value has the size -1.
            match (kind, String::from_utf8_lossy(text).parse::<usize>()) {
                (b'$', Ok(size)) => length += size + 2,
                (b'*', Ok(size)) => missing_values += size,
                _ => {}
            }
        }
        let is_notification = bytes.get(..length)?.starts_with(b"*3\r\n$7\r\nmessage\r\n");
        Some(Frame { length, is_notification })
    }
}

/// The messages of PostgreSQL: a type, and a length that includes itself.
#[derive(Debug, Default)]
pub struct PostgresFraming;

impl Framing for PostgresFraming {
    fn next_frame(&mut self, bytes: &[u8]) -> Option<Frame> {
        let (kind, rest) = bytes.split_first()?;
        let length = 1 + u32::from_be_bytes(*rest.first_chunk()?) as usize;
        (length <= bytes.len()).then_some(Frame { length, is_notification: *kind == b'A' })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns for each frame whether it is a notification. Checks that no shorter part is a frame,
    /// and that later bytes are not included.
    fn classify(mut framing: impl Framing, frames: &[&[u8]]) -> Vec<bool> {
        let classify = |bytes: &&[u8]| {
            assert!((0..bytes.len()).all(|end| framing.next_frame(&bytes[..end]).is_none()), "{bytes:?}");
            let frame = framing.next_frame(&bytes.repeat(2)).unwrap();
            assert_eq!(frame.length, bytes.len());
            frame.is_notification
        };
        frames.iter().map(classify).collect()
    }

    #[test]
    fn only_watch_responses_with_events_are_notifications_of_etcd() {
        let created = b"\0\0\x0b\0\0\0\0\0\x01\0\0\0\0\x06\x0a\x02\x5a\0\x18\x01";
        let events = b"\0\0\x0c\0\0\0\0\0\x01\0\0\0\0\x07\x0a\0\x10\x81\x01\x5a\0";
        let unary_with_field_11 = b"\0\0\x07\0\0\0\0\0\x03\0\0\0\0\x02\x5a\0";
        let frames: [&[u8]; 4] = [created, events, created, unary_with_field_11];
        assert_eq!(classify(EtcdFraming::default(), &frames), [false, true, false, false]);
    }

    #[test]
    fn only_watch_events_are_notifications_of_zookeeper() {
        let (ping, event) = (b"\0\0\0\x04\xff\xff\xff\xfe", b"\0\0\0\x05\xff\xff\xff\xffx");
        assert_eq!(classify(ZooKeeperFraming, &[ping, event]), [false, true]);
    }

    #[test]
    fn only_published_messages_are_notifications_of_redis() {
        let nested = b"*3\r\n$-1\r\n*1\r\n:7\r\n$2\r\n\r\n\r\n";
        let message = b"*3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$0\r\n\r\n";
        assert_eq!(classify(RedisFraming, &[b"+OK\r\n", nested, message]), [false, false, true]);
    }
}
