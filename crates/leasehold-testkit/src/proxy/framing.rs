//! Separates a server's notifications from its replies.

use std::cell::Cell;
use std::rc::Rc;

/// A parser that splits a server's byte stream into frames.
///
/// Implement this trait so that the proxy can tell notifications from replies. Each connection gets
/// its own parser.
///
/// ```
/// use leasehold_testkit::proxy::{Frame, Framing};
///
/// /// A line-based protocol in which notifications begin with `!`.
/// #[derive(Default)]
/// struct Lines;
///
/// impl Framing for Lines {
///     fn next_frame(&mut self, bytes: &[u8]) -> Option<Frame> {
///         let length = bytes.iter().position(|byte| *byte == b'\n')? + 1;
///         Some(Frame { length, is_notification: bytes.starts_with(b"!") })
///     }
/// }
/// ```
pub trait Framing: 'static {
    /// Returns the frame at the start of `bytes`, or `None` if it is still incomplete.
    fn next_frame(&mut self, bytes: &[u8]) -> Option<Frame>;
}

/// A complete message from a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Frame {
    /// The frame's length in bytes, including all headers. It must be greater than 0.
    pub length: usize,
    /// Whether the frame is a change notification rather than a reply to a request.
    pub is_notification: bool,
}

/// A function that creates the parser for a new connection.
pub(super) type NewFraming = fn() -> Box<dyn Framing>;

/// A filter for the replies of a single connection.
pub(super) struct NotificationFilter {
    framing: Box<dyn Framing>,
    drops_notifications: Rc<Cell<bool>>,
    /// The received part of the next frame.
    incomplete: Vec<u8>,
}

impl NotificationFilter {
    pub(super) fn new(framing: Box<dyn Framing>, drops_notifications: &Rc<Cell<bool>>) -> Self {
        Self { framing, drops_notifications: Rc::clone(drops_notifications), incomplete: Vec::new() }
    }

    /// Takes the next bytes from the server, and returns the complete frames for the client.
    pub(super) fn forward(&mut self, bytes: &[u8]) -> Vec<u8> {
        self.incomplete.extend_from_slice(bytes);
        let mut forwarded = Vec::new();
        let mut start = 0;
        while let Some(Frame { length, is_notification }) = self.framing.next_frame(&self.incomplete[start..])
        {
            if !(is_notification && self.drops_notifications.get()) {
                forwarded.extend_from_slice(&self.incomplete[start..start + length]);
            }
            start += length;
        }
        self.incomplete.drain(..start);
        forwarded
    }

    pub(super) fn take_incomplete(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.incomplete)
    }
}
