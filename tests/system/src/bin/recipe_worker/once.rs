//! The `once` commands.

use leasehold::Error;
use leasehold::once::Completion;

use crate::actor::Actor;

/// The error caused by the `fail` command.
struct Failed;

impl Actor {
    pub(crate) async fn once(&mut self, words: &[&str]) -> Result<(), Error> {
        match words {
            ["run", name, occurrence, result] => {
                let once = self.coordinator.once(name).occurrence(occurrence);
                let outcome = once
                    .run(|held| {
                        self.report(format_args!("running {}", held.fencing_token()));
                        self.work(result)
                    })
                    .await?;
                match outcome {
                    Ok(completion) => self.report_completion(&completion),
                    Err(Failed) => self.report("failed"),
                }
                Ok(())
            }
            ["completion", name, occurrence] => {
                match self.coordinator.once(name).occurrence(occurrence).completion().await? {
                    Some(completion) => self.report_completion(&completion),
                    None => self.report("open"),
                }
                Ok(())
            }
            _ => self.exit_on_bad_command(),
        }
    }

    /// Waits for the `finish` or `fail` command.
    async fn work(&mut self, result: &str) -> Result<String, Failed> {
        match self.next().await.as_deref() {
            Some("finish") => Ok(result.to_owned()),
            Some("fail") => Err(Failed),
            Some(_) => self.exit_on_bad_command(),
            None => Err(Failed),
        }
    }

    fn report_completion(&self, completion: &Completion) {
        let result = String::from_utf8_lossy(completion.result());
        let by = if completion.ran_here() { "here" } else { "elsewhere" };
        self.report(format_args!("done {result} {by}"));
    }
}
