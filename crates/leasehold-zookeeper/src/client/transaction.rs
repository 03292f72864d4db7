//! Helpers for committing transactions.

use zookeeper_client::{Client, Error, MultiWriteError, MultiWriteResult, MultiWriter};

/// The data version that the server reads as "any version".
pub(crate) const ANY_VERSION: i32 = -1;

/// Commits a transaction. `fill` must add at least one operation.
///
/// The request is passed to the client when you call this function, before the future is polled.
pub(crate) fn commit<'a>(
    client: &'a Client,
    fill: impl FnOnce(&mut MultiWriter<'a>) -> Result<(), Error>,
) -> impl Future<Output = Result<Vec<MultiWriteResult>, MultiWriteError>> + Send + 'a {
    let mut writer = client.new_multi_writer();
    let reply = match fill(&mut writer) {
        Ok(()) => Ok(writer.commit()),
        Err(source) => Err(MultiWriteError::RequestFailed { source }),
    };

    async move { reply?.await }
}

/// Returns an error that makes a write indeterminate.
pub(crate) fn incomplete_response_error() -> Error {
    Error::UnexpectedError("incomplete reply to a transaction".into())
}
