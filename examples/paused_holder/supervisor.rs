//! The supervisor, which owns both stores and controls the holders.
//!
//! - A holder reports `connected`, `granted TOKEN`, `thinking`, `awake IS-HELD`, `lost REASON`,
//!   `done` or `failed WHY`.
//! - A holder requests `fenced read TOKEN`, `fenced write TOKEN NUMBER`, `unfenced read` or
//!   `unfenced write NUMBER`. The reply is a number or `stale`.
//! - The supervisor sends `start` and `go on`.

use std::error::Error;
use std::time::Instant;

use leasehold::FencingToken;
use leasehold::fencing::{FencedRegister, StaleToken};
use leasehold_examples::lines::Message;
use tokio::sync::mpsc::UnboundedReceiver;

use crate::holder::Holder;

pub(crate) struct Supervisor {
    pub(crate) holders: [Box<dyn Holder>; 2],
    pub(crate) messages: UnboundedReceiver<Message>,
    done: [bool; 2],
    fenced: FencedRegister<u64>,
    unfenced: u64,
    /// The accesses rejected by the fenced store.
    pub(crate) rejected: Vec<StaleToken>,
}

impl Supervisor {
    pub(crate) fn new(holders: [Box<dyn Holder>; 2], said: UnboundedReceiver<Message>) -> Self {
        let fenced = FencedRegister::new(0);
        Self { holders, messages: said, done: [false; 2], fenced, unfenced: 0, rejected: Vec::new() }
    }

    /// Returns the final numbers of the fenced and the unfenced store.
    pub(crate) fn numbers(self) -> (u64, u64) {
        (self.fenced.into_inner(), self.unfenced)
    }

    /// Waits until both holders are connected. They are then silent until `start`.
    pub(crate) async fn connected(&mut self) -> Result<(), Box<dyn Error>> {
        for _ in 0..self.holders.len() {
            let said = self.messages.recv().await.ok_or("all holders have exited")?;
            if said.line != "connected" {
                return Err(format!("holder {}: {}", said.sender, said.line).into());
            }
        }
        Ok(())
    }

    /// Expects a report with the prefix `start`. Returns its time and the remaining text.
    pub(crate) async fn expect(
        &mut self,
        holder: usize,
        start: &str,
    ) -> Result<(Instant, String), Box<dyn Error>> {
        let said = self.next(holder).await?;
        match said.line.strip_prefix(start) {
            Some(rest) => Ok((said.at, rest.trim().to_owned())),
            None => Err(format!("holder {holder} says {:?} instead of {start:?}", said.line).into()),
        }
    }

    /// Serves store requests until `holder` sends a report. Fails if the other holder sends a line.
    pub(crate) async fn next(&mut self, holder: usize) -> Result<Message, Box<dyn Error>> {
        loop {
            let said = self.messages.recv().await.ok_or("all holders have exited")?;
            if self.done[said.sender] {
                continue;
            }
            if let Some(error) = said.line.strip_prefix("failed ") {
                return Err(format!("holder {}: {error}", said.sender).into());
            }
            if said.sender != holder {
                return Err(format!("holder {} says {:?} out of turn", said.sender, said.line).into());
            }
            match self.access(&said.line)? {
                Some(answer) => self.holders[holder].send_line(&answer)?,
                None => {
                    self.done[holder] = said.line == "done";
                    return Ok(said);
                }
            }
        }
    }

    /// Returns the reply if `line` is a store request.
    fn access(&mut self, line: &str) -> Result<Option<String>, Box<dyn Error>> {
        let words: Vec<_> = line.split(' ').collect();
        let number = match words.as_slice() {
            ["unfenced", "read"] => Ok(self.unfenced),
            ["unfenced", "write", number] => {
                self.unfenced = number.parse()?;
                Ok(self.unfenced)
            }
            ["fenced", "read", token] => self.fenced.read(token.parse()?),
            ["fenced", "write", token, number] => {
                let (token, number): (FencingToken, u64) = (token.parse()?, number.parse()?);
                self.fenced.write(token, number).map(|()| number)
            }
            _ => return Ok(None),
        };
        Ok(Some(match number {
            Ok(number) => number.to_string(),
            Err(stale) => {
                self.rejected.push(stale);
                "stale".into()
            }
        }))
    }
}
