//! The lock order, which is the same in every process.

use std::collections::HashMap;
use std::sync::Arc;

use super::Member;
use crate::contract::key_path::KeyPath;
use crate::error::{Error, ErrorKind};
use crate::recipes::mutex::Mutex;
use crate::util::escape::quoted;

/// A member with a validated path, for sorting into lock order.
pub(super) struct OrderedMember<'a> {
    pub(super) label: &'a Arc<str>,
    pub(super) mutex: &'a Mutex,
    path: KeyPath,
}

impl OrderedMember<'_> {
    fn sort_key(&self) -> (&str, &str, &str) {
        (self.label, self.mutex.key().coordinator().namespace().as_str(), self.mutex.name())
    }

    /// Returns the backend and path. Members with the same identity are definitely the same lock.
    fn identity(&self) -> (*const (), &KeyPath) {
        let engine = self.mutex.key().coordinator().engine();
        (Arc::as_ptr(&engine.backend).cast(), &self.path)
    }
}

/// Validates the members and returns them in lock order.
pub(super) fn lock_order<'a>(
    members: &'a [Member],
    operation: &'static str,
) -> Result<Vec<OrderedMember<'a>>, Error> {
    if members.is_empty() {
        return Err(Error::new(ErrorKind::InvalidArgument, operation, "the multi-lock has no members"));
    }

    let mut order = Vec::with_capacity(members.len());
    for Member { label, mutex } in members {
        let path = mutex.key().path(operation).map_err(|error| error.with_member(label))?;
        order.push(OrderedMember { label, mutex, path });
    }
    order.sort_by(|a, b| a.sort_key().cmp(&b.sort_key()));

    let twice = |member: &OrderedMember<'_>, detail: &str| {
        let error = member.mutex.key().error(ErrorKind::InvalidArgument, operation, detail);
        Err(error.with_member(member.label))
    };
    if let Some([member, _]) = order.array_windows().find(|[a, b]| a.sort_key() == b.sort_key()) {
        return twice(member, "the lock is listed twice");
    }

    let mut labels = HashMap::with_capacity(order.len());
    for member in &order {
        let other_label = labels.insert(member.identity(), member.label);
        if let Some(other) = other_label {
            return twice(member, &format!("the lock is listed twice, also as member {}", quoted(other)));
        }
    }
    Ok(order)
}
