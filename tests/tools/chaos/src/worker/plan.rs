use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::service::ServiceKind;

/// The configuration of a worker process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerPlan {
    /// The process's name in the history. Each restart gets a new name.
    pub process: String,
    /// The service.
    pub service: ServiceKind,
    /// The service's file, if any, and the addresses of this process's proxies to the service.
    pub endpoints: Vec<String>,
    /// The namespace of the locks.
    pub namespace: String,
    /// The TTL of its sessions.
    pub ttl_ms: u64,
    /// The request timeout.
    pub request_timeout_ms: u64,
    /// The recipes under test.
    pub recipes: Vec<Recipe>,
    /// Lock names per recipe.
    pub names: usize,
    /// The number of sessions.
    pub sessions: usize,
    /// Tasks per session.
    pub tasks: usize,
    /// The longest time between two accesses of a hold.
    pub longest_rest_ms: u64,
    /// The longest time between two rounds of a task.
    pub longest_pause_ms: u64,
    /// The number of permits that the long holders compete for, if the run has any.
    pub long_hold_permits: Option<u32>,
    /// `true` if every round leaks on purpose, and the process keeps a lock after its rounds.
    pub leaks: bool,
    /// The socket of the resource.
    pub resource: PathBuf,
    /// The file of the history.
    pub history: PathBuf,
    /// The seed of the run.
    pub seed: u64,
}

/// A recipe under test.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Recipe {
    /// A mutex.
    Mutex,
    /// A read/write lock.
    RwLock,
    /// A semaphore.
    Semaphore,
    /// An election.
    Election,
}

impl Recipe {
    /// All recipes.
    pub const ALL: [Recipe; 4] = [Recipe::Mutex, Recipe::RwLock, Recipe::Semaphore, Recipe::Election];

    /// Returns the name used on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Recipe::Mutex => "mutex",
            Recipe::RwLock => "rw-lock",
            Recipe::Semaphore => "semaphore",
            Recipe::Election => "election",
        }
    }
}
