//! Parsers for replies from the queue scripts. Each returns `None` for a malformed reply.

use leasehold_core::backend::replica::QueueSnapshot;
use leasehold_core::backend::store::{EnqueueReply, EntryRevision, LoadedQueue};
use leasehold_core::backend::{Contenders, NewEntry};

use super::codec::{self, parse_delay, parse_listing, parse_number};

/// Parses the reply from enqueuing `entry`.
pub(crate) fn parse_enqueue(reply: &[Vec<u8>], entry: &NewEntry) -> Option<EnqueueReply> {
    let (word, fields) = reply.split_first()?;
    match (word.as_slice(), fields) {
        (b"alone", [order]) => {
            let order = parse_number(order)?;
            let contenders = Some(Contenders::single(entry.attempt, order, entry.mode));
            Some(EnqueueReply::Placed { order, version: order, len: None, contenders })
        }
        (b"placed", [order, version, len, listing @ ..]) => {
            let order = parse_number(order)?;
            let version = parse_number(version)?;
            let len = parse_number(len).and_then(|len| usize::try_from(len).ok());
            let contenders = match listing {
                [_all, rows @ ..] => Some(codec::contenders(&parse_listing(rows)?)),
                [] => None,
            };

            Some(EnqueueReply::Placed { order, version, len, contenders })
        }
        (b"busy", _) => Some(EnqueueReply::Busy),
        (b"withdrawn", _) => Some(EnqueueReply::Withdrawn),
        _ => None,
    }
}

/// Parses a reply that consists of `status`, the change's revision, and a flag showing whether this
/// session owns the entry.
pub(crate) fn parse_revision(reply: &[Vec<u8>], status: &[u8]) -> Option<EntryRevision> {
    match reply {
        [word, revision, is_own] if word == status => {
            Some(EntryRevision { revision: parse_number(revision)?, is_own: is_own == b"1" })
        }
        _ => None,
    }
}

/// Parses a revision, the time until the next expiry, and a listing.
pub(crate) fn parse_load(reply: &[Vec<u8>]) -> Option<LoadedQueue> {
    let [revision, next_expiry, rows @ ..] = reply else { return None };
    let snapshot = QueueSnapshot { revision: parse_number(revision)?, entries: parse_listing(rows)? };
    Some(LoadedQueue { snapshot, next_expiry: parse_delay(next_expiry), entries_ahead: 0 })
}
