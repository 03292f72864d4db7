//! Batched reads without scripts.
//!
//! All queues share the index and a hash, so a few commands read many of them. Each register is a
//! hash of its own and needs its own command, but the commands are sent together.

use std::collections::HashMap;

use futures::future::try_join_all;
use leasehold_core::backend::read_only::Reader;
use leasehold_core::backend::{BackendError, BatchAnswer, BatchRead, Entry};

use super::{PAGE_SIZE, RedisReader};

/// The number of queues from which a shared scan of the index is worthwhile.
const MIN_SCANNED_QUEUES: usize = 4;

/// The entries of each queue, by the prefix of its members in the index.
type Queues = HashMap<String, Vec<Entry>>;

impl RedisReader {
    pub(super) async fn answer_batch(
        &self,
        reads: &[BatchRead],
    ) -> Result<Vec<Option<BatchAnswer>>, BackendError> {
        let prefix_of = |read: &BatchRead| match read {
            BatchRead::Entries(queue) | BatchRead::Entry(queue, _) => Some(self.member_prefix(queue)),
            BatchRead::Register(_) => None,
        };
        let mut prefixes: Vec<_> = reads.iter().filter_map(prefix_of).collect();
        prefixes.sort();
        prefixes.dedup();
        let queues = self.scan_queues(&prefixes).await?;

        let answers: Vec<_> = reads.iter().map(|read| self.answer(read, &queues)).collect();
        try_join_all(answers).await
    }

    async fn answer(&self, read: &BatchRead, queues: &Queues) -> Result<Option<BatchAnswer>, BackendError> {
        let answer = match read {
            BatchRead::Entries(queue) => {
                queues.get(&self.member_prefix(queue)).cloned().map(BatchAnswer::Entries)
            }
            BatchRead::Entry(queue, attempt) => queues.get(&self.member_prefix(queue)).map(|entries| {
                let wanted = entries.iter().filter(|entry| entry.attempt == *attempt);
                BatchAnswer::Entries(wanted.cloned().collect())
            }),
            BatchRead::Register(register) => Some(BatchAnswer::Register(self.read(register).await?)),
        };
        Ok(answer)
    }

    /// Reads queues that are neighbours in the index, as they are in a listing. The queues are
    /// identified by the prefix of their members, and must be sorted. The result leaves out any
    /// queue that fills a page, and the scan stops if it mostly finds other queues.
    async fn scan_queues(&self, mut unread: &[String]) -> Result<Queues, BackendError> {
        const WHAT: &str = "reading a batch";
        let mut queues = Queues::new();

        while let [first, .., last] = unread
            && unread.len() >= MIN_SCANNED_QUEUES
        {
            let mut page = self.members(WHAT, "index", last, first.as_bytes(), PAGE_SIZE).await?;
            let complete = match page.get(PAGE_SIZE - 1) {
                Some(end) => unread.partition_point(|prefix| format!("{prefix}\x7f").as_bytes() <= &end[..]),
                None => unread.len(),
            };
            if complete == 0 {
                unread = &unread[1..];
                continue;
            }

            let is_in = |prefixes: &[String], member: &[u8]| {
                prefixes.iter().any(|prefix| member.starts_with(prefix.as_bytes()))
            };
            let unwanted = page.iter().filter(|member| !is_in(unread, member)).count();
            let (scanned, rest) = unread.split_at(complete);
            page.retain(|member| is_in(scanned, member));

            let headers = self.live_headers(WHAT, &page).await?;
            let entries = self.with_values(WHAT, &headers).await?;
            queues.extend(scanned.iter().map(|prefix| (prefix.clone(), Vec::new())));
            for (queue, entry) in entries {
                queues.entry(format!("{queue}/")).or_default().push(entry);
            }

            if unwanted > PAGE_SIZE / 2 {
                break;
            }
            unread = rest;
        }
        Ok(queues)
    }
}
