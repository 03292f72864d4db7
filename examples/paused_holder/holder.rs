//! The supervisor's handle to a holder: a process, or a thread for the memory service.

use std::error::Error;

use leasehold_examples::child_process::ChildProcess;
use leasehold_examples::lines::{LineChannel, Message};
use leasehold_examples::node_thread::NodeThread;
use tokio::sync::mpsc::UnboundedSender;

use crate::worker::{self, Job};

pub(crate) trait Holder {
    fn send_line(&mut self, line: &str) -> Result<(), Box<dyn Error>>;
    /// Pauses the holder, waits until it has stopped, and returns a description of the method.
    fn stop(&mut self) -> Result<&'static str, Box<dyn Error>>;
    fn resume(&mut self) -> Result<(), Box<dyn Error>>;
}

impl Holder for ChildProcess {
    fn send_line(&mut self, line: &str) -> Result<(), Box<dyn Error>> {
        Ok(self.send_line(line)?)
    }

    fn stop(&mut self) -> Result<&'static str, Box<dyn Error>> {
        self.stop()?;
        Ok("its process got SIGSTOP")
    }

    fn resume(&mut self) -> Result<(), Box<dyn Error>> {
        Ok(self.resume()?)
    }
}

/// Runs a holder process.
pub(crate) async fn work(job: Job) -> Result<(), Box<dyn Error>> {
    worker::work(job, None, ChildProcess::parent_channel()?).await;
    Ok(())
}

pub(crate) struct Thread {
    node: NodeThread,
    commands: UnboundedSender<String>,
}

impl Thread {
    pub(crate) fn start(
        by: usize,
        job: Job,
        supervisor: UnboundedSender<Message>,
    ) -> Result<Self, Box<dyn Error>> {
        let (tell, line) = LineChannel::in_process(by, supervisor);
        let node = NodeThread::start(format!("holder-{by}"), async move |runtime| {
            worker::work(job, Some(runtime), line).await;
        })?;
        Ok(Self { node, commands: tell })
    }
}

impl Holder for Thread {
    fn send_line(&mut self, line: &str) -> Result<(), Box<dyn Error>> {
        Ok(self.commands.send(line.into())?)
    }

    fn stop(&mut self) -> Result<&'static str, Box<dyn Error>> {
        self.node.stop()?;
        Ok("its thread is blocked")
    }

    fn resume(&mut self) -> Result<(), Box<dyn Error>> {
        self.node.resume();
        Ok(())
    }
}
