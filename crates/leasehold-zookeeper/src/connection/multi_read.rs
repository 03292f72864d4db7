//! Reading many nodes with few requests.
//!
//! A server holds the whole reply in memory. From version 3.9.7, it also rejects a request with
//! more than 1,000 reads or a reply of more than 64 MiB. Both limits can be lowered, so we split a
//! request that is rejected.

use futures::{StreamExt, TryStreamExt, stream};
use leasehold_core::backend::BackendError;
use zookeeper_client::{Error, MultiReadResult, MultiReader, Stat};

use super::{MAX_VALUE_BYTES, Request};
use crate::client::transaction::incomplete_response_error;

const VALUES_PER_READ: usize = 64;
const _: () = assert!(VALUES_PER_READ * MAX_VALUE_BYTES < 64 << 20);

const LISTINGS_PER_READ: usize = 128;

const STATS_PER_READ: usize = 256;

/// The number of requests in flight.
const CONCURRENT_READS: usize = 4;

/// Adds the read of a node to a request.
type AddRead = fn(&mut MultiReader<'_>, &str) -> Result<(), Error>;

impl Request<'_> {
    /// Returns the value and stat of each node, or the server's error for that node.
    pub(crate) async fn read_values(
        &self,
        paths: &[impl AsRef<str> + Sync],
    ) -> Result<Vec<Result<(Vec<u8>, Stat), Error>>, BackendError> {
        let results = self.read_all(paths, VALUES_PER_READ, |reader, path| reader.add_get_data(path)).await?;
        let values = results.into_iter().map(|result| match result {
            MultiReadResult::Data { data, stat } => Ok((data, stat)),
            other => Err(error_of(other)),
        });
        Ok(values.collect())
    }

    /// Returns the stat of each node, or the server's error for that node. The nodes should have
    /// little data, because a multi-read can't leave it out.
    pub(crate) async fn read_stats(
        &self,
        paths: &[impl AsRef<str> + Sync],
    ) -> Result<Vec<Result<Stat, Error>>, BackendError> {
        let results = self.read_all(paths, STATS_PER_READ, |reader, path| reader.add_get_data(path)).await?;
        let stats = results.into_iter().map(|result| match result {
            MultiReadResult::Data { stat, .. } => Ok(stat),
            other => Err(error_of(other)),
        });
        Ok(stats.collect())
    }

    /// Returns the children of each node, or the server's error for that node.
    pub(crate) async fn read_children(
        &self,
        paths: &[impl AsRef<str> + Sync],
    ) -> Result<Vec<Result<Vec<String>, Error>>, BackendError> {
        let results =
            self.read_all(paths, LISTINGS_PER_READ, |reader, path| reader.add_get_children(path)).await?;
        let listings = results.into_iter().map(|result| match result {
            MultiReadResult::Children { children } => Ok(children),
            other => Err(error_of(other)),
        });
        Ok(listings.collect())
    }

    async fn read_all(
        &self,
        paths: &[impl AsRef<str> + Sync],
        per_read: usize,
        add: AddRead,
    ) -> Result<Vec<MultiReadResult>, BackendError> {
        let reads: Vec<_> = paths.chunks(per_read).map(|paths| self.read_splitting(paths, add)).collect();
        let results = stream::iter(reads).buffered(CONCURRENT_READS).try_concat().await;
        results.map_err(|error| self.read_error(error))
    }

    async fn read_splitting(
        &self,
        paths: &[impl AsRef<str> + Sync],
        add: AddRead,
    ) -> Result<Vec<MultiReadResult>, Error> {
        let mut results = Vec::with_capacity(paths.len());
        let mut per_read = paths.len();

        while let Some(next) = paths[results.len()..].chunks(per_read).next() {
            let mut reader = self.client().new_multi_reader();
            next.iter().try_for_each(|path| add(&mut reader, path.as_ref()))?;

            match self.reply(reader.commit()).await {
                Ok(read) if read.len() == next.len() => results.extend(read),
                Ok(_) => return Err(incomplete_response_error()),
                Err(Error::BadArguments(_)) if next.len() > 1 => per_read = next.len() / 2,
                Err(error) => return Err(error),
            }
        }
        Ok(results)
    }
}

fn error_of(result: MultiReadResult) -> Error {
    match result {
        MultiReadResult::Error { err } => err,
        _ => incomplete_response_error(),
    }
}
