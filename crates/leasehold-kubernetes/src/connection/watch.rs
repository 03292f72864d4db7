//! Watch events, which arrive as one line of JSON each.

use futures_util::FutureExt;
use http_body_util::BodyExt;
use kube::client::Body;
use serde::Deserialize;

use super::error::catch_panic;
use crate::lease::Object;

#[derive(Deserialize)]
#[serde(tag = "type", content = "object", rename_all = "UPPERCASE")]
pub(crate) enum Event {
    #[serde(alias = "ADDED")]
    Modified(Object),
    /// The last state that matched the selector, with the revision of the deletion.
    Deleted(Object),
}

pub(crate) struct Watch {
    body: Body,
    received: Vec<u8>,
}

impl Watch {
    pub(super) fn new(body: Body) -> Self {
        Self { body, received: Vec::new() }
    }

    /// Returns the next events, or `None` if the watch has ended. An error such as 410 arrives as
    /// an event of another type, and ends the watch too.
    ///
    /// # Cancel safety
    /// No event is lost if the future is dropped.
    pub(crate) async fn next(&mut self) -> Option<Vec<Event>> {
        loop {
            let reading = self.body.frame().map(Option::transpose);
            let Ok(Some(frame)) = catch_panic(reading).await else { return None };
            let data = frame.into_data().ok()?;
            let Some(end) = data.iter().rposition(|byte| *byte == b'\n') else {
                self.received.extend_from_slice(&data);
                continue;
            };

            self.received.extend_from_slice(&data[..end]);
            let lines = std::mem::replace(&mut self.received, data[end..].to_vec());
            return serde_json::Deserializer::from_slice(&lines).into_iter().map(Result::ok).collect();
        }
    }
}
