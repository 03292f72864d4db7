//! A copy of the stamps under a prefix.
//!
//! # Implementation
//!
//! 1. The *pages* divide the prefix into ranges without gaps. Each has the digest of the listing
//!    that its stamps came from, so an unchanged digest proves that they are still right.
//! 2. The ranges stay the same from one poll to the next, so a creation or a deletion only affects
//!    one page. They are drawn again once a page has doubled, or a page's worth of keys has gone.
//! 3. Pages are smaller on a link that couldn't carry a full one in time.
//! 4. A failed or dropped refresh loses the changes that it has found, so the index must then be
//!    dropped too.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::ops::Bound::{Excluded, Included};
use std::time::Duration;

use crate::contract::backend_error::BackendError;
use crate::contract::key_path::KeyPath;
use crate::contract::register_feed::Followed;
use crate::contract::register_scan::just_below;
use crate::contract::register_stamps::{RegisterStamp, StampListing, StampRange, StampSource};
use crate::engine::page_sizer::PageSizer;

/// The number of keys with which a page starts.
const PAGE_SIZE: usize = 1000;

/// The size of the first request, which measures the link.
const SAMPLE_SIZE: usize = 64;

struct Page {
    /// The end of the range, which starts after that of the previous page.
    last: Vec<u8>,
    digest: String,
    /// The size at which the page has outgrown a request.
    limit: usize,
}

pub(super) struct StampIndex<'a> {
    source: &'a dyn StampSource,
    followed: Followed<'a>,
    sizer: PageSizer,
    pages: Vec<Page>,
    /// The number of keys when the pages were drawn.
    drawn_len: usize,
    stamps: BTreeMap<Vec<u8>, RegisterStamp>,
    /// The registers that the current refresh has found to differ.
    changed: BTreeSet<KeyPath>,
}

impl<'a> StampIndex<'a> {
    pub(super) fn new(
        source: &'a dyn StampSource,
        followed: Followed<'a>,
        request_timeout: Duration,
    ) -> Self {
        Self {
            source,
            followed,
            sizer: PageSizer::new(SAMPLE_SIZE, PAGE_SIZE, request_timeout),
            pages: Vec::new(),
            drawn_len: 0,
            stamps: BTreeMap::new(),
            changed: BTreeSet::new(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.stamps.len()
    }

    /// Returns the version with which a register was last listed, or 0 if it wasn't.
    pub(super) fn version_of(&self, register: &KeyPath) -> u64 {
        self.stamps.get(register.last_segment().as_bytes()).map_or(0, |stamp| stamp.version)
    }

    /// Returns the registers that were created, written or deleted since the last call.
    pub(super) async fn refresh(&mut self) -> Result<BTreeSet<KeyPath>, BackendError> {
        let is_complete = !self.pages.is_empty() && self.compare_pages().await?;
        let has_spare_pages = self.len() + PAGE_SIZE <= self.drawn_len;
        if !is_complete || has_spare_pages {
            self.draw_pages().await?;
        }
        Ok(mem::take(&mut self.changed))
    }

    /// Updates the pages whose digests differ. Returns `false` if one has outgrown a request.
    async fn compare_pages(&mut self) -> Result<bool, BackendError> {
        let mut is_complete = true;
        let mut after = just_below(self.followed.prefix);
        for Page { last, mut digest, limit } in mem::take(&mut self.pages) {
            match self.list(&after, &last, limit, &digest).await? {
                None => {}
                Some(listing) if listing.stamps.len() >= limit => is_complete = false,
                Some(listing) => {
                    self.replace(&after, &last, listing.stamps);
                    digest = listing.digest;
                }
            }

            after.clone_from(&last);
            self.pages.push(Page { last, digest, limit });
        }
        Ok(is_complete)
    }

    /// Lists all stamps, and divides them into new pages.
    async fn draw_pages(&mut self) -> Result<(), BackendError> {
        // Every byte of an escaped path is below 0x7f.
        let end = format!("{}\x7f", self.followed.prefix).into_bytes();

        self.pages.clear();
        let mut after = just_below(self.followed.prefix);
        while after < end {
            let size = self.sizer.start_page();
            let StampListing { stamps, digest } = match self.list(&after, &end, size, "").await {
                Ok(listing) => listing.unwrap_or_default(),
                Err(error) => {
                    self.sizer.record_failure(error)?;
                    continue;
                }
            };

            let mut last = end.clone();
            if let Some((key, _)) = stamps.get(size - 1) {
                last.clone_from(key);
                self.sizer.record_page(size, stamps.iter().map(|(key, _)| key.len()).sum());
            }
            // A page of the sample's size would cost every poll a request.
            let was_sample = self.pages.is_empty() && size == SAMPLE_SIZE;
            if was_sample && self.sizer.start_page() > size {
                continue;
            }

            match self.pages.last_mut() {
                // An empty range doesn't change the digest of the page that it joins.
                Some(previous) if stamps.is_empty() => previous.last.clone_from(&last),
                _ => self.pages.push(Page { last: last.clone(), digest, limit: 2 * size }),
            }
            self.replace(&after, &last, stamps);
            after = last;
        }

        self.drawn_len = self.len();
        Ok(())
    }

    async fn list(
        &self,
        after: &[u8],
        last: &[u8],
        limit: usize,
        known_digest: &str,
    ) -> Result<Option<StampListing>, BackendError> {
        self.source.stamps(StampRange { kind: self.followed.kind, after, last, limit, known_digest }).await
    }

    /// Replaces the stamps in a range, and records the differences.
    fn replace(&mut self, after: &[u8], last: &[u8], listed: Vec<(Vec<u8>, RegisterStamp)>) {
        let range = (Excluded(after.to_vec()), Included(last.to_vec()));
        let mut unlisted: BTreeMap<_, _> = self.stamps.extract_if(range, |_, _| true).collect();

        for (key, stamp) in listed {
            if unlisted.remove(&key).as_ref() != Some(&stamp) {
                self.mark_changed(&key);
            }
            self.stamps.insert(key, stamp);
        }
        for key in unlisted.keys() {
            self.mark_changed(key);
        }
    }

    fn mark_changed(&mut self, key: &[u8]) {
        let Ok(segment) = str::from_utf8(key) else { return };
        if segment.starts_with(self.followed.prefix) {
            self.changed.extend(KeyPath::from_listing(self.source.namespace(), self.followed.kind, segment));
        }
    }
}
