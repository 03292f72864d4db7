//! Messages that tell the user who holds the lock they are waiting for.

use std::time::Duration;

use leasehold::admin::{Admin, ContenderInfo, QueueStream, Recipe};
use leasehold::observability::{SessionState, StatusReceiver};
use leasehold::{Coordinator, Error};
use leasehold_core::backend::quoted;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::contender::describe;
use crate::exit::{CliError, NOT_OBTAINED};
use crate::output::{format_duration, note};

const FIRST_NOTE: Duration = Duration::from_secs(10);
const MAX_GAP: Duration = Duration::from_hours(1);

/// How long reading the holders may delay a message.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// Looks up who holds the lock that we are waiting for.
pub(crate) struct Blocker {
    admin: Admin,
    status: StatusReceiver,
    /// The recipe whose holders we are waiting for.
    recipe: watch::Sender<Recipe>,
    name: String,
}

impl Blocker {
    pub(crate) fn new(coordinator: &Coordinator, admin: Admin, recipe: Recipe, name: &str) -> Self {
        Self {
            admin,
            status: coordinator.status(),
            recipe: watch::Sender::new(recipe),
            name: name.to_owned(),
        }
    }

    /// Records that we are now waiting for the holders of `recipe`, which has the same name.
    pub(crate) fn set_recipe(&self, recipe: Recipe) {
        self.recipe.send_replace(recipe);
    }

    /// Returns a receiver for the recipe that we are waiting for.
    pub(crate) fn recipe(&self) -> watch::Receiver<Recipe> {
        self.recipe.subscribe()
    }

    /// Watches the queue of `recipe`.
    pub(crate) fn watch(&self, recipe: Recipe) -> Result<QueueStream, Error> {
        self.admin.watch(recipe, &self.name)
    }

    /// Adds the holder to the message about a lock that was not obtained.
    pub(crate) async fn explain(&self, mut error: CliError) -> CliError {
        if error.status == NOT_OBTAINED && !error.message.is_empty() {
            error.message += &self.read().await;
        }
        error
    }

    /// Prints a note after 10 s, and again whenever the total wait doubles.
    pub(crate) async fn report_periodically(&self) -> ! {
        let begun = Instant::now();
        loop {
            sleep(begun.elapsed().clamp(FIRST_NOTE, MAX_GAP)).await;

            let waited = format_duration(begun.elapsed());
            let holders = self.read().await;
            note(&format!("still waiting for {} after {waited}{holders}", quoted(&self.name)));
        }
    }

    /// Returns the [`holders_text`], or the reason why the service cannot be queried.
    async fn read(&self) -> String {
        let status = self.status.borrow();
        if status.state != SessionState::Live {
            return match &status.last_error {
                Some(error) => format!("; {error}"),
                None => String::new(),
            };
        }

        let recipe = *self.recipe.borrow();
        match timeout(READ_TIMEOUT, self.admin.contenders(recipe, &self.name)).await {
            Ok(contenders) => holders_text(&contenders.unwrap_or_default()),
            Err(_) => "; the service is not responding".to_owned(),
        }
    }
}

/// Returns a message suffix that identifies the holders, or an empty string.
pub(crate) fn holders_text(contenders: &[ContenderInfo]) -> String {
    let mut holders =
        contenders.iter().filter(|contender| contender.holds() && !contender.is_of_this_process());
    let Some(first) = holders.next() else { return String::new() };

    let first = describe(first);
    match holders.count() {
        0 => format!("; held by {first}"),
        more => format!("; held by {first} and {more} more"),
    }
}
