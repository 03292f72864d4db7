//! Text lines between a supervisor and its nodes, over channels or pipes.

use std::error::Error;
use std::sync::Arc;
use std::time::Instant;

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// A line from a node.
#[derive(Debug)]
pub struct Message {
    /// The number of the node.
    pub sender: usize,
    /// The time of arrival.
    pub at: Instant,
    /// The text.
    pub line: String,
}

/// A function that sends a line to the supervisor.
pub type SendLine = Arc<dyn Fn(String) + Send + Sync>;

/// A node's connection to the supervisor.
pub struct LineChannel {
    /// The sender of lines to the supervisor.
    pub send: SendLine,
    /// The lines from the supervisor.
    pub incoming: UnboundedReceiver<String>,
}

impl LineChannel {
    /// Creates an in-process channel for node `by`. Also returns the supervisor's sender.
    pub fn in_process(by: usize, supervisor: UnboundedSender<Message>) -> (UnboundedSender<String>, Self) {
        let (tell, heard) = unbounded_channel();
        let say: SendLine = Arc::new(move |line| {
            // The supervisor is gone if the run was aborted.
            let _ = supervisor.send(Message { sender: by, at: Instant::now(), line });
        });
        (tell, Self { send: say, incoming: heard })
    }

    /// Sends a line.
    pub fn send(&self, line: impl Into<String>) {
        (self.send)(line.into());
    }

    /// Waits for the next line.
    ///
    /// # Errors
    /// Fails if the supervisor is gone.
    pub async fn receive(&mut self) -> Result<String, Box<dyn Error>> {
        self.incoming.recv().await.ok_or_else(|| "the supervisor is gone".into())
    }

    /// Sends a line and waits for the reply.
    ///
    /// # Errors
    /// Fails if the supervisor is gone.
    pub async fn request(&mut self, line: String) -> Result<String, Box<dyn Error>> {
        self.send(line);
        self.receive().await
    }

    /// Sends a line and waits for the reply `word`.
    ///
    /// # Errors
    /// Fails if the supervisor is gone or sends a different reply.
    pub async fn send_and_expect(&mut self, line: &str, word: &str) -> Result<(), Box<dyn Error>> {
        let heard = self.request(line.into()).await?;
        if heard == word { Ok(()) } else { Err(format!("{heard:?} instead of {word:?}").into()) }
    }
}
