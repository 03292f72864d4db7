//! The state that a session's queues share.

use std::sync::Arc;

use leasehold_core::backend::replica::{PathCache, ReplicaTask};

use super::observer::Observer;
use super::value_poll::PollBacklog;
use super::write_batch::{WriteBatcher, WriteSender};
use crate::connection::Connection;
use crate::directories::created::CreatedDirectories;
use crate::directories::predictor::DirectoryPredictor;

pub(crate) struct SharedByQueues {
    pub(super) batcher: Arc<WriteBatcher>,
    /// Each observer outlives its queue by a few seconds, so that the next handle to the queue can
    /// reuse it.
    pub(super) observers: PathCache<ReplicaTask<Observer>>,
    pub(super) poll_backlog: Arc<PollBacklog>,
    pub(super) directory_predictor: DirectoryPredictor,
    /// The backend's other sessions use the same list.
    pub(super) created_directories: Arc<CreatedDirectories>,
}

impl SharedByQueues {
    pub(crate) fn new(connection: Arc<Connection>, created_directories: Arc<CreatedDirectories>) -> Self {
        Self {
            batcher: WriteBatcher::new(WriteSender::new(connection)),
            observers: PathCache::default(),
            poll_backlog: Arc::new(PollBacklog::new()),
            directory_predictor: DirectoryPredictor::default(),
            created_directories,
        }
    }
}
