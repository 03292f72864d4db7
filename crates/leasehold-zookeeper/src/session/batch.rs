//! Batched reads, in two steps: we list the queues, and then read their nodes together with the
//! single entries and the registers.
//!
//! A read is left unanswered if one of its nodes can't be read. A missing entry may have been
//! replaced by a mode change, and it takes more requests to find out. The same goes for the order
//! of a queue whose [counter has run out](crate::layout::listing).

use leasehold_core::backend::{AttemptId, BackendError, BatchAnswer, BatchRead, KeyPath, VersionedValue};
use zookeeper_client::{Error, Stat};

use crate::connection::Request;
use crate::layout::listing::{Children, as_unsigned};
use crate::layout::{Directory, NodeName};
use crate::queue::as_entry;
use crate::register::node_path;

type NodeValue = Result<(Vec<u8>, Stat), Error>;

/// The nodes that answer a read.
enum Nodes {
    Entries(Directory, Vec<NodeName>),
    Register(String),
    Unknown,
}

/// Answers a batch. `name_of` returns the last known name of an entry's node.
pub(super) async fn read(
    request: &Request<'_>,
    reads: &[BatchRead],
    name_of: impl Fn(&KeyPath, AttemptId) -> Option<NodeName>,
) -> Result<Vec<Option<BatchAnswer>>, BackendError> {
    let directories = reads.iter().filter_map(|read| match read {
        BatchRead::Entries(queue) => Some(Directory::of(queue).path),
        BatchRead::Entry(..) | BatchRead::Register(_) => None,
    });
    let directories: Vec<_> = directories.collect();
    let mut listings = request.read_children(&directories).await?.into_iter();

    let nodes = reads.iter().map(|read| match read {
        BatchRead::Entries(queue) => match listings.next() {
            Some(Ok(children)) => Nodes::of_listing(Directory::of(queue), &children),
            Some(Err(Error::NoNode)) => Nodes::Entries(Directory::of(queue), Vec::new()),
            _ => Nodes::Unknown,
        },
        BatchRead::Entry(queue, attempt) => match name_of(queue, *attempt) {
            Some(name) => Nodes::Entries(Directory::of(queue), vec![name]),
            None => Nodes::Unknown,
        },
        BatchRead::Register(register) => Nodes::Register(node_path(register)),
    });
    let nodes: Vec<_> = nodes.collect();

    let paths: Vec<_> = nodes.iter().flat_map(Nodes::paths).collect();
    let mut values = request.read_values(&paths).await?.into_iter();
    Ok(nodes.iter().map(|nodes| nodes.answer(&mut values)).collect())
}

impl Nodes {
    fn of_listing(directory: Directory, children: &[String]) -> Self {
        // The queue's revision is not needed.
        let children = Children::new(directory.layout, children, 0);
        if children.is_saturated() {
            return Self::Unknown;
        }
        Self::Entries(directory, children.by_sequence().names().collect())
    }

    fn paths(&self) -> Vec<String> {
        match self {
            Self::Entries(directory, names) => names.iter().map(|name| directory.path_of(name)).collect(),
            Self::Register(path) => vec![path.clone()],
            Self::Unknown => Vec::new(),
        }
    }

    /// Takes one value for each of the [paths](Self::paths).
    fn answer(&self, values: &mut impl Iterator<Item = NodeValue>) -> Option<BatchAnswer> {
        match self {
            Self::Entries(_, names) => {
                let values: Vec<_> = values.take(names.len()).collect();
                let entries = names.iter().zip(values).map(|(name, value)| {
                    let (value, stat) = value.ok()?;
                    Some(as_entry(name, value, &stat))
                });
                entries.collect::<Option<_>>().map(BatchAnswer::Entries)
            }
            Self::Register(_) => match values.next()? {
                Ok((value, stat)) => {
                    let content = VersionedValue { value: value.into(), version: as_unsigned(stat.mzxid) };
                    Some(BatchAnswer::Register(Some(content)))
                }
                Err(Error::NoNode) => Some(BatchAnswer::Register(None)),
                Err(_) => None,
            },
            Self::Unknown => None,
        }
    }
}
