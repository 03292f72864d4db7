//! An incremental parser for server replies.
//!
//! # Implementation
//!
//! Connections use RESP2 by default: a reply is a line, a length-prefixed string, or an array of
//! replies. Complete values leave the buffer at once, and incomplete arrays wait in `open_arrays`,
//! so no value is parsed twice. The `redis` crate exports a parser for complete replies only. This
//! module uses it for lines, including errors, and the tests compare both parsers.
//!
//! [`RespParser::next`] awaits only the read, so cancellation loses no data.

use std::io;

use bytes::{Buf, BytesMut};
use redis::{ErrorKind, RedisError, RedisResult, Value};
use tokio::io::{AsyncRead, AsyncReadExt};

/// Maximum nesting of arrays. Expected replies are far shallower.
const MAX_DEPTH: usize = 8;

/// Minimum free buffer space for a read, in bytes.
const MIN_READ_CAPACITY: usize = 4 * 1024;
const MAX_IDLE_CAPACITY: usize = 64 * 1024;

#[derive(Default)]
pub(crate) struct RespParser {
    bytes: BytesMut,
    /// Outermost first.
    open_arrays: Vec<PartialArray>,
}

struct PartialArray {
    items: Vec<Value>,
    missing: usize,
}

/// The smallest unit removed from the buffer.
enum Token {
    Value(Value),
    /// The start of an array of this length.
    ArrayHeader(usize),
}

impl RespParser {
    /// Reads the next reply. An error ends the stream.
    pub(crate) async fn next(&mut self, reader: &mut (impl AsyncRead + Unpin)) -> RedisResult<Value> {
        loop {
            if let Some(reply) = self.parse_reply()? {
                return Ok(reply);
            }
            if self.bytes.is_empty() && self.bytes.capacity() > MAX_IDLE_CAPACITY {
                self.bytes = BytesMut::new();
            }
            self.bytes.reserve(MIN_READ_CAPACITY);
            if reader.read_buf(&mut self.bytes).await? == 0 {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
            }
        }
    }

    /// Returns the next reply if it is complete.
    fn parse_reply(&mut self) -> RedisResult<Option<Value>> {
        'parts: loop {
            let mut whole = match self.parse_token()? {
                None => return Ok(None),
                Some(Token::Value(value)) => value,
                Some(Token::ArrayHeader(0)) => Value::Array(Vec::new()),
                Some(Token::ArrayHeader(_)) if self.open_arrays.len() == MAX_DEPTH => {
                    return Err(protocol_error());
                }
                Some(Token::ArrayHeader(missing)) => {
                    let items = Vec::with_capacity(missing.min(MIN_READ_CAPACITY));
                    self.open_arrays.push(PartialArray { items, missing });
                    continue;
                }
            };
            while let Some(mut array) = self.open_arrays.pop() {
                array.items.push(whole);
                array.missing -= 1;
                if array.missing > 0 {
                    self.open_arrays.push(array);
                    continue 'parts;
                }
                whole = Value::Array(array.items);
            }
            return Ok(Some(whole));
        }
    }

    fn parse_token(&mut self) -> RedisResult<Option<Token>> {
        let Some(end) = self.bytes.windows(2).position(|two| two == b"\r\n") else { return Ok(None) };
        let (line, mut after) = (&self.bytes[..end], end + 2);
        let token = match line.first() {
            Some(b'$') => match parse_length(&line[1..])? {
                None => Token::Value(Value::Nil),
                Some(length) => {
                    let text = after..after + length;
                    after = text.end + 2;
                    match self.bytes.get(text.end..after) {
                        None => return Ok(None),
                        Some(b"\r\n") => Token::Value(Value::BulkString(self.bytes[text].to_vec())),
                        Some(_) => return Err(protocol_error()),
                    }
                }
            },
            Some(b'*') => parse_length(&line[1..])?.map_or(Token::Value(Value::Nil), Token::ArrayHeader),
            Some(b'+' | b'-' | b':') => Token::Value(redis::parse_redis_value(&self.bytes[..after])?),
            _ => return Err(protocol_error()),
        };
        self.bytes.advance(after);
        Ok(Some(token))
    }
}

/// Parses the length of a string or array. Returns `None` for nil.
fn parse_length(text: &[u8]) -> RedisResult<Option<usize>> {
    if text == b"-1" {
        return Ok(None);
    }
    let length = std::str::from_utf8(text).ok().and_then(|text| text.parse::<u32>().ok());
    length.map(|length| Some(length as usize)).ok_or_else(protocol_error)
}

fn protocol_error() -> RedisError {
    (ErrorKind::Parse, "the server sent a malformed reply").into()
}

/// Returns `true` if `bytes` starts with a reply. Panics if the `redis` crate parses it
/// differently.
#[cfg(any(test, fuzzing))]
pub(crate) fn matches_client_parser(bytes: &[u8]) -> bool {
    let mut parser = RespParser { bytes: bytes.into(), ..RespParser::default() };
    let Ok(Some(reply)) = parser.parse_reply() else { return false };
    assert_eq!(redis::parse_redis_value(bytes).expect("the client takes it too"), reply);
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    const REPLIES: [&[u8]; 11] = [
        b"+OK\r\n",
        b"+PONG\r\n",
        b"-ERR no\r\n",
        b"-NOSCRIPT No matching script. Please use EVAL.\r\n",
        b":12\r\n",
        b"$-1\r\n",
        b"$0\r\n\r\n",
        b"$4\r\na\r\nb\r\n",
        b"*-1\r\n",
        b"*0\r\n",
        b"*3\r\n*2\r\n$1\r\na\r\n*0\r\n$6\r\nplaced\r\n*2\r\n:1\r\n-WRONGTYPE of it\r\n",
    ];

    #[tokio::test]
    async fn replies_split_at_any_byte_parse_as_in_the_client_crate() {
        assert!(REPLIES.iter().all(|reply| matches_client_parser(reply)));
        let all = REPLIES.concat();
        for cut in 0..=all.len() {
            let mut reader = AsyncReadExt::chain(&all[..cut], &all[cut..]);
            let mut parser = RespParser::default();
            for reply in REPLIES {
                let expected = redis::parse_redis_value(reply).unwrap();
                assert_eq!(parser.next(&mut reader).await.unwrap(), expected, "cut at {cut}");
            }
            assert!(parser.next(&mut reader).await.unwrap_err().is_io_error());
        }
    }

    #[tokio::test]
    async fn malformed_replies_are_rejected() {
        let deep = b"*1\r\n".repeat(MAX_DEPTH + 1);
        let strange: [&[u8]; 8] = [
            b"hello\r\n",
            b"\r\n",
            b"$x\r\n",
            b"$-2\r\n",
            b"$99999999999\r\n",
            b"$1\r\nabc",
            b":x\r\n",
            &deep,
        ];
        for bytes in strange {
            let refused = RespParser::default().next(&mut &*bytes).await.unwrap_err();
            assert_eq!(refused.kind(), ErrorKind::Parse, "{bytes:?}");
        }
    }

    #[tokio::test]
    async fn the_buffer_shrinks_after_a_long_reply() {
        let mut long = format!("${}\r\n", 4 * MAX_IDLE_CAPACITY).into_bytes();
        long.extend(vec![b'x'; 4 * MAX_IDLE_CAPACITY]);
        long.extend(b"\r\n+OK\r\n");
        let (mut reader, mut parser) = (&*long, RespParser::default());
        parser.next(&mut reader).await.unwrap();
        parser.next(&mut reader).await.unwrap();
        parser.next(&mut reader).await.unwrap_err();
        assert!(parser.bytes.capacity() <= MAX_IDLE_CAPACITY);
    }
}
