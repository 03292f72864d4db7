//! The creation of an entry's node, and transactions.
//!
//! All functions pass their request to the client when called, before the future is polled.

use zookeeper_client::{Client, CreateOptions, Error, MultiWriteResult, MultiWriter, Stat};

use crate::error;
use crate::queue::layout::{Layout, NodeName};
use crate::queue::listing::{Children, Listing};

/// The error of a transaction, with the index of the failed operation, if any.
pub(crate) type TxnFailure = (Option<usize>, Error);

/// Commits a transaction. `fill` must add at least one operation.
pub(crate) fn commit<'a>(
    client: &'a Client,
    fill: impl FnOnce(&mut MultiWriter<'a>) -> Result<(), Error>,
) -> impl Future<Output = Result<Vec<MultiWriteResult>, TxnFailure>> + Send + 'a {
    let mut writer = client.new_multi_writer();
    let reply = fill(&mut writer).map(|()| writer.commit());
    async move { reply.map_err(|error| (None, error))?.await.map_err(error::split_txn_error) }
}

pub(crate) struct CreatedEntry {
    pub(crate) name: NodeName,
    /// The zxid of the creation.
    pub(crate) zxid: i64,
    /// The directory's state after the creation, from `create_and_count`.
    directory: Option<Stat>,
}

impl CreatedEntry {
    /// Creates a sequential node of a layout.
    ///
    /// # Errors
    /// `NoNode` if the directory does not exist.
    pub(crate) fn create<'a>(
        client: &'a Client,
        layout: Layout,
        prefix: &'a str,
        value: &[u8],
        options: &CreateOptions<'_>,
    ) -> impl Future<Output = Result<Self, Error>> + Send + 'a {
        let created = client.create(prefix, value, options);
        async move {
            let (stat, sequence) = created.await?;
            Self::new(layout, &format!("{prefix}{sequence}"), stat.czxid, None)
        }
    }

    /// Creates a sequential node in a native directory, and counts the children in the same
    /// transaction. Rewriting the directory's empty data returns the count and the zxid.
    ///
    /// With `new_directory`, the transaction first creates the directory with these options.
    ///
    /// # Errors
    /// `NoNode` if the parent of the first node does not exist. `NodeExists` if a new directory
    /// exists. `NoAuth` at the last index without write permission on the directory.
    pub(crate) fn create_and_count<'a>(
        client: &'a Client,
        directory: &str,
        new_directory: Option<&CreateOptions<'_>>,
        prefix: &str,
        value: &[u8],
        options: &CreateOptions<'_>,
    ) -> impl Future<Output = Result<Self, TxnFailure>> + Send + 'a {
        let committed = commit(client, move |writer| {
            if let Some(options) = new_directory {
                writer.add_create(directory, &[], options)?;
            }
            writer.add_create(prefix, value, options)?;
            writer.add_set_data(directory, &[], None)
        });
        async move {
            match &committed.await?[..] {
                [.., MultiWriteResult::Create { path, .. }, MultiWriteResult::SetData { stat }] => {
                    Self::new(Layout::Native, path, stat.mzxid, Some(*stat)).map_err(|error| (None, error))
                }
                _ => Err((None, incomplete_response_error())),
            }
        }
    }

    fn new(layout: Layout, path: &str, zxid: i64, directory: Option<Stat>) -> Result<Self, Error> {
        let name = path.rsplit('/').next().and_then(|name| layout.parse_entry(name));
        Ok(Self { name: name.ok_or_else(incomplete_response_error)?, zxid, directory })
    }

    /// Returns the queue's listing if this is the only entry.
    pub(crate) fn listing_if_only_entry(&self) -> Option<Listing> {
        let directory = self.directory.filter(|stat| stat.num_children == 1)?;
        let children = Children::single(self.name, directory.pzxid);
        Some(if children.is_saturated() {
            children.by_creation([(self.name, directory.mzxid)].into())
        } else {
            children.by_sequence()
        })
    }
}

/// Returns an error that makes a write indeterminate.
pub(crate) fn incomplete_response_error() -> Error {
    Error::UnexpectedError("incomplete reply to a transaction".into())
}
