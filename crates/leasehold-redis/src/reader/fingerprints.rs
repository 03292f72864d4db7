//! Compares a register with a fingerprint without scripts.
//!
//! # Implementation
//!
//! 1. No plain command reads a part of a field, so comparing a prefix downloads the whole value.
//! 2. Redis only reuses a version after losing data in a restart or failover, which also breaks the
//!    connection. Once a fingerprint has matched, its version suffices until the next reconnection.
//! 3. The connection's generation is read before a download, and after a read of the version. A
//!    reconnection during either request therefore causes another download.

use std::collections::HashMap;

use bytes::Bytes;
use leasehold_core::backend::read_only::Reader;
use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{BackendError, Fingerprint, KeyPath};

use super::RedisReader;
use crate::queue::codec;

/// Limits the memory used for registers that are no longer watched.
const MAX_VERIFIED: usize = 10_000;

/// The fingerprint that last matched each register, and the generation in which it did.
#[derive(Default)]
pub(super) struct VerifiedFingerprints(Mutex<HashMap<KeyPath, (Fingerprint, u64)>>);

impl VerifiedFingerprints {
    fn contains(&self, register: &KeyPath, seen: &Fingerprint, generation: u64) -> bool {
        self.0.lock().get(register).is_some_and(|(verified, at)| verified == seen && *at == generation)
    }

    fn insert(&self, register: &KeyPath, seen: &Fingerprint, generation: u64) {
        // A slice would keep the whole value alive.
        let copy = Fingerprint { version: seen.version, prefix: Bytes::copy_from_slice(&seen.prefix) };

        let mut verified = self.0.lock();
        if verified.len() >= MAX_VERIFIED {
            verified.clear();
        }
        verified.insert(register.clone(), (copy, generation));
    }
}

impl RedisReader {
    pub(super) async fn compare_register(
        &self,
        register: &KeyPath,
        seen: &Fingerprint,
    ) -> Result<bool, BackendError> {
        let key = self.keyspace.register_key(self.keyspace.name(register));
        let fields = self.connection.read_hash_fields("reading a register", &key, &["version"]).await?;
        let expected = (seen.version > 0).then(|| codec::encode_version(seen.version).into_bytes());
        if fields != [expected] {
            return Ok(false);
        }

        let generation = self.connection.generation();
        if seen.prefix.is_empty() || self.verified.contains(register, seen, generation) {
            return Ok(true);
        }

        let content = self.read(register).await?;
        let is_match = seen.matches(content.as_ref());
        if is_match {
            self.verified.insert(register, seen, generation);
        }
        Ok(is_match)
    }
}
