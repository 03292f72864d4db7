//! The result of creating an entry's node.

use zookeeper_client::{Client, CreateOptions, Error, MultiWriteResult, Stat};

use crate::client::transaction::incomplete_response_error;
use crate::error;
use crate::layout::listing::{Children, Listing};
use crate::layout::{Layout, NodeName};

/// Why an entry could not be created.
pub(crate) enum CreationError {
    /// The session lacks write permission on the directory, which it needs to count the entries.
    CountDenied,
    /// Any other error, as the client reports it.
    Other(Error),
}

impl CreationError {
    /// Returns `true` if the entry was definitely not created.
    pub(crate) fn is_definite(&self) -> bool {
        match self {
            Self::CountDenied => true,
            Self::Other(error) => error::is_definite(error),
        }
    }
}

pub(crate) struct CreatedEntry {
    pub(crate) name: NodeName,
    /// The zxid of the creation.
    pub(crate) zxid: i64,
    /// `true` if the same transaction created the directory.
    pub(crate) is_new_directory: bool,
    /// The directory's state after the creation, if the transaction counted its children.
    directory: Option<Stat>,
}

impl CreatedEntry {
    /// Creates a sequential node in the given layout.
    ///
    /// The request is passed to the client when you call this function, before the future is
    /// polled.
    ///
    /// # Errors
    /// Returns `NoNode` if the directory does not exist.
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

    /// Reads the results of a [`Creation`](super::write_batch::Creation).
    pub(crate) fn counted(results: &[MultiWriteResult]) -> Result<Self, CreationError> {
        let [before @ .., MultiWriteResult::Create { path, .. }, MultiWriteResult::SetData { stat }] =
            results
        else {
            return Err(CreationError::Other(incomplete_response_error()));
        };

        let created =
            Self::new(Layout::Native, path, stat.mzxid, Some(*stat)).map_err(CreationError::Other)?;
        Ok(Self { is_new_directory: !before.is_empty(), ..created })
    }

    fn new(layout: Layout, path: &str, zxid: i64, directory: Option<Stat>) -> Result<Self, Error> {
        let child = path.rsplit('/').next().unwrap_or(path);
        let name = layout.parse_entry(child).ok_or_else(incomplete_response_error)?;
        Ok(Self { name, zxid, is_new_directory: false, directory })
    }

    /// Returns the queue's listing if this is the only entry.
    pub(crate) fn listing_if_only_entry(&self) -> Option<Listing> {
        let directory = self.directory?;
        if directory.num_children != 1 {
            return None;
        }

        let children = Children::single(self.name, directory.pzxid);
        if children.is_saturated() {
            Some(children.by_creation([(self.name, directory.mzxid)].into()))
        } else {
            Some(children.by_sequence())
        }
    }
}
