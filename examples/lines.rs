//! How a judge and those it judges talk: by lines, over channels or over pipes.

use std::error::Error;
use std::sync::Arc;
use std::time::Instant;

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// What one of them said.
#[derive(Debug)]
pub struct Message {
    /// Who.
    pub sender: usize,
    /// When the judge heard it.
    pub at: Instant,
    /// What.
    pub line: String,
}

/// Says a line to the judge.
pub type SendLine = Arc<dyn Fn(String) + Send + Sync>;

/// The line to the judge.
pub struct LineChannel {
    /// Its one end.
    pub send: SendLine,
    /// Its other end.
    pub incoming: UnboundedReceiver<String>,
}

impl LineChannel {
    /// A line within this process, and by what its owner, number `by`, is told something.
    pub fn in_process(by: usize, judge: UnboundedSender<Message>) -> (UnboundedSender<String>, Self) {
        let (tell, heard) = unbounded_channel();
        let say: SendLine = Arc::new(move |line| {
            // The judge has gone if a run is given up.
            let _ = judge.send(Message { sender: by, at: Instant::now(), line });
        });
        (tell, Self { send: say, incoming: heard })
    }

    /// Says a line.
    pub fn send(&self, line: impl Into<String>) {
        (self.send)(line.into());
    }

    /// What is heard next.
    ///
    /// # Errors
    /// If the judge is gone.
    pub async fn receive(&mut self) -> Result<String, Box<dyn Error>> {
        self.incoming.recv().await.ok_or_else(|| "the judge is gone".into())
    }

    /// Says a line and waits for the answer.
    ///
    /// # Errors
    /// If the judge is gone.
    pub async fn request(&mut self, line: String) -> Result<String, Box<dyn Error>> {
        self.send(line);
        self.receive().await
    }

    /// Says a line and waits until it is told to go on with `word`.
    ///
    /// # Errors
    /// If the judge is gone or says something else.
    pub async fn send_and_expect(&mut self, line: &str, word: &str) -> Result<(), Box<dyn Error>> {
        let heard = self.request(line.into()).await?;
        if heard == word { Ok(()) } else { Err(format!("{heard:?} instead of {word:?}").into()) }
    }
}
