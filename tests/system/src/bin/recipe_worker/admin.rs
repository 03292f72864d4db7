//! Administration.

use std::time::Duration;

use leasehold::Error;
use leasehold::admin::{ContenderState, Recipe};

use crate::actor::Actor;
use crate::exit_with_error;

impl Actor {
    pub(crate) async fn admin(&mut self, words: &[&str]) -> Result<(), Error> {
        let [verb, recipe, name, rest @ ..] = words else { self.exit_on_bad_command() };
        let admin = self.coordinator.admin().grace(Duration::ZERO);
        let recipe = recipe_of(recipe);

        match (*verb, rest) {
            ("contenders", []) => {
                let contenders = admin.contenders(recipe, name).await?;
                let shown = contenders.iter().map(|contender| {
                    let standing = match contender.state {
                        ContenderState::Holding => "holds",
                        ContenderState::Waiting => "waits",
                    };
                    let pid = contender.details.as_ref().map_or(0, |details| details.holder.pid);
                    format!(" {standing}:{pid}")
                });
                self.report(format_args!("contenders{}", shown.collect::<String>()));
            }
            ("ask", [who]) => {
                self.report(format_args!("asked {}", admin.ask_to_release(recipe, name, who).await?));
            }
            ("force_release", [who]) => {
                self.report(format_args!("released {:?}", admin.force_release(recipe, name, who).await?));
            }
            _ => self.exit_on_bad_command(),
        }

        Ok(())
    }
}

fn recipe_of(word: &str) -> Recipe {
    match word {
        "mutex" => Recipe::Mutex,
        "rw_lock" => Recipe::RwLock,
        "semaphore" => Recipe::Semaphore,
        "election" => Recipe::Election,
        "double_barrier" => Recipe::DoubleBarrier,
        _ => exit_with_error(&format!("{word:?} is not a recipe with contenders")),
    }
}
