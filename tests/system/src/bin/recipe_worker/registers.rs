//! Registers, counters, barriers and latches.

use leasehold::register::VersionedValue;
use leasehold::{Error, OptionalExt};

use crate::actor::Actor;

impl Actor {
    pub(crate) async fn register(&mut self, words: &[&str]) -> Result<(), Error> {
        let [verb, name, rest @ ..] = words else { self.exit_on_bad_command() };
        let register = self.coordinator.register(name);

        match (*verb, rest) {
            ("read", []) => self.report_value(register.read().await?),
            ("changed", [version]) => self.report_value(register.changed(self.parse(version)).await?),
            ("write", [value]) => {
                let version = register.write((*value).to_owned()).await?;
                self.report(format_args!("version {version}"));
            }
            ("compare_and_set", [version, value]) => {
                match register.compare_and_set(self.parse(version), (*value).to_owned()).await.optional()? {
                    Some(version) => self.report(format_args!("version {version}")),
                    None => self.report("other version"),
                }
            }
            ("append", [word, times]) => {
                for round in 0..self.parse::<u32>(times) {
                    let _written = register
                        .update(|seen| {
                            let before = seen.map(|seen| seen.value).unwrap_or_default();
                            let before = String::from_utf8_lossy(&before);
                            Some(format!("{before}{word}{round},").into())
                        })
                        .await?;
                }
                self.report("done");
            }
            _ => self.exit_on_bad_command(),
        }

        Ok(())
    }

    fn report_value(&self, read: Option<VersionedValue>) {
        match read {
            Some(read) => {
                let value = String::from_utf8_lossy(&read.value);
                self.report(format_args!("value {value} {}", read.version));
            }
            None => self.report("nothing"),
        }
    }

    pub(crate) async fn counter(&mut self, words: &[&str]) -> Result<(), Error> {
        let mut answers = Vec::new();
        match words {
            ["get", name] => answers.push(self.coordinator.counter(name).read().await?),
            ["add", name, amount, times] => {
                let counter = self.coordinator.counter(name);
                let amount = self.parse(amount);
                for _ in 0..self.parse::<u32>(times) {
                    answers.push(counter.add(amount).await?);
                }
            }
            _ => self.exit_on_bad_command(),
        }
        let answers: Vec<_> = answers.iter().map(i64::to_string).collect();
        self.report(format_args!("counted {}", answers.join(" ")));
        Ok(())
    }

    pub(crate) async fn barrier(&mut self, words: &[&str]) -> Result<(), Error> {
        let [verb, name] = words else { self.exit_on_bad_command() };
        let barrier = self.coordinator.barrier(name);

        match *verb {
            "set" => {
                barrier.set().await?;
                self.report("set");
            }
            "lift" => {
                barrier.lift().await?;
                self.report("lifted");
            }
            "is_set" => self.report(barrier.is_set().await?),
            "wait" => {
                barrier.wait().await?;
                self.report("passed");
            }
            _ => self.exit_on_bad_command(),
        }

        Ok(())
    }

    pub(crate) async fn latch(&mut self, words: &[&str]) -> Result<(), Error> {
        let [verb, name, count] = words else { self.exit_on_bad_command() };
        let latch = self.coordinator.latch(name, self.parse(count));
        match *verb {
            "count_down" => self.report(format_args!("left {}", latch.count_down().await?)),
            "wait" => {
                latch.wait().await?;
                self.report("open");
            }
            _ => self.exit_on_bad_command(),
        }
        Ok(())
    }
}
