//! Writing items.
//!
//! # Implementation
//!
//! 1. An import has two phases. The first only reads, and gives each item a [plan](ImportPlan), so
//!    that the caller can refuse the whole import before anything is written.
//! 2. Each write is conditional on the version that its plan saw, so it never replaces data that
//!    the caller didn't know about. A write that fails this way still succeeds if the register now
//!    has the item, as it does after a repeated request or a concurrent import.
//! 3. A job, schedule or double barrier is *in use* while its queue has entries, and its register
//!    is then left to them. We check this for the plan, and again before replacing a value. A
//!    process that arrives even later reads the register and also writes it conditionally.
//! 4. The writes are independent. Dropping the future leaves some of them applied, and possibly
//!    some [placeholders](crate::client::register::create). The next import plans no write for the
//!    former and treats the latter as absent.

use std::collections::HashSet;

use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::sync::Semaphore;

use super::export::read_registers;
use super::item::{Item, has_header};
use crate::admin::{Admin, Recipe, Stored};
use crate::client::key_handle::KeyHandle;
use crate::client::register::record::{RegisterRecord, without_placeholder};
use crate::client::register::write::{Precondition, Update, WriteOutcome};
use crate::contract::session::{RegisterWrite, RegisterWriteOutcome, VersionedValue};
use crate::error::{Error, ErrorKind};

const OPERATION: &str = "import";

/// How many registers to read at a time, which bounds the memory for the existing values.
const ITEMS_PER_READ: usize = 1000;

const CONCURRENT_WRITES: usize = 256;

/// Limits the concurrent writes of large values, so that each fits into the request timeout.
const CONCURRENT_BYTES: u32 = 1 << 20;

/// What importing an item involves.
#[derive(Debug)]
pub enum ImportPlan {
    /// The namespace already has the item, or a valid record instead of this expired one.
    Keep,
    /// The name has no value, or only an expired record.
    Create(ImportStep),
    /// The name has a different value.
    Replace(ImportStep),
    /// The item can't be imported. The error's kind is `TooLarge`, `InUse`, or that of a failed
    /// read.
    Refuse(Error),
}

/// The write of a single item.
#[derive(Debug)]
pub struct ImportStep {
    item: Item,
    /// The version of the value to replace, or 0 if there is none.
    version: u64,
}

impl Admin {
    /// Returns a plan for each item, in order, without writing anything. Calls `on_progress` with
    /// the number of items that have been checked.
    ///
    /// # Errors
    /// Returns the same errors as [`Admin::contenders`].
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    #[doc(hidden)]
    pub async fn plan_import(
        &self,
        items: &[Item],
        on_progress: impl Fn(usize),
    ) -> Result<Vec<ImportPlan>, Error> {
        let in_use = self.names_in_use(items).await?;

        let mut plans = Vec::with_capacity(items.len());
        for items in items.chunks(ITEMS_PER_READ) {
            let keys: Vec<_> = items.iter().map(|item| self.stored_key(item.kind(), item.name())).collect();
            let registers = read_registers(OPERATION, &keys).await?;

            for ((item, key), register) in items.iter().zip(&keys).zip(registers) {
                let is_in_use = in_use.contains(&(item.kind(), item.name().to_owned()));
                plans.push(match register {
                    Ok(stored) => plan(key, item, stored.as_ref(), is_in_use),
                    Err(error) => ImportPlan::Refuse(error),
                });
            }
            on_progress(plans.len());
        }
        Ok(plans)
    }

    /// Carries out the steps, and calls `on_written` after each.
    ///
    /// # Errors
    /// Stops at the first error, by which time any of the steps may have been applied. Returns
    /// [`ErrorKind::Conflict`] or [`ErrorKind::InUse`] if a name was written or has come into use
    /// since its plan was made, or any error from [`Register::write`](crate::Register::write).
    ///
    /// # Cancel safety
    /// Writes that have been sent may still be applied.
    #[doc(hidden)]
    pub async fn import(&self, steps: &[ImportStep], on_written: impl Fn()) -> Result<(), Error> {
        let bytes_in_flight = Semaphore::new(CONCURRENT_BYTES as usize);
        let apply = async |step: &ImportStep| {
            let bytes = u32::try_from(step.item.value().len()).unwrap_or(u32::MAX);
            let _permit = bytes_in_flight.acquire_many(bytes.min(CONCURRENT_BYTES)).await;

            self.apply(step).await?;
            on_written();
            Ok(())
        };

        stream::iter(steps).map(apply).buffer_unordered(CONCURRENT_WRITES).try_collect().await
    }

    /// Lists the names whose queues have entries, for the kinds among `items` that have a queue.
    async fn names_in_use(&self, items: &[Item]) -> Result<HashSet<(Stored, String)>, Error> {
        let mut in_use = HashSet::new();
        for &kind in Stored::ALL {
            if let Some(recipe) = queue_of(kind)
                && items.iter().any(|item| item.kind() == kind)
            {
                let names = self.names(recipe, "").await?;
                in_use.extend(names.into_iter().map(|name| (kind, name)));
            }
        }
        Ok(in_use)
    }

    async fn apply(&self, ImportStep { item, version }: &ImportStep) -> Result<(), Error> {
        let key = self.stored_key(item.kind(), item.name());
        if *version != 0
            && let Some(recipe) = queue_of(item.kind())
        {
            let contenders = self.contenders(recipe, item.name()).await?;
            if !contenders.is_empty() {
                return Err(in_use_error(&key, item));
            }
        }

        let is_written = write(&key, item, *version).await?;
        if is_written {
            return Ok(());
        }

        let stored = key.read_register(OPERATION, &key.path(OPERATION)?).await?;
        match stored.and_then(|stored| Item::from_stored(item.kind(), item.name(), &stored)) {
            Some(current) if current == *item => Ok(()),
            _ => {
                let detail = format!("another process has changed the {} during the import", item.kind());
                Err(key.error(ErrorKind::Conflict, OPERATION, &detail))
            }
        }
    }
}

fn plan(key: &KeyHandle, item: &Item, stored: Option<&VersionedValue>, is_in_use: bool) -> ImportPlan {
    let stored = without_placeholder(stored);
    let existing = stored.and_then(|stored| Item::from_stored(item.kind(), item.name(), stored));
    let now = key.coordinator().engine().options.clock.wall_time();
    let is_vacant = stored.is_none() || existing.as_ref().is_some_and(|existing| existing.is_expired(now));

    // Replacing a valid record with an expired one would let the job run again.
    let is_outdated = existing.is_some() && !is_vacant && item.is_expired(now);
    if existing.as_ref() == Some(item) || is_outdated {
        return ImportPlan::Keep;
    }

    let size = item.stored_bytes();
    let limit = key.coordinator().capabilities().max_value_bytes;
    if size > limit {
        let detail = format!("the {} needs {size} bytes, but this service's limit is {limit}", item.kind());
        return ImportPlan::Refuse(key.error(ErrorKind::TooLarge, OPERATION, &detail));
    }
    if is_in_use {
        return ImportPlan::Refuse(in_use_error(key, item));
    }

    let step = ImportStep { item: item.clone(), version: stored.map_or(0, |stored| stored.version) };
    if is_vacant { ImportPlan::Create(step) } else { ImportPlan::Replace(step) }
}

/// Writes the item if its register's value has `version`. Returns `false` if the version differs.
async fn write(key: &KeyHandle, item: &Item, version: u64) -> Result<bool, Error> {
    if !has_header(item.kind()) {
        let write = RegisterWrite { value: item.value().clone(), if_version: Some(version), if_held: None };
        let outcome = key.write_register(OPERATION, &key.path(OPERATION)?, write).await?;
        return Ok(matches!(outcome, RegisterWriteOutcome::Written { .. }));
    }

    if item.kind() == Stored::Latch && version == 0 {
        // A latch's value contains the version of the placeholder that it replaces.
        let create = |record: &RegisterRecord| match record {
            RegisterRecord { value: Some(_), .. } => Ok(Update::Keep(false)),
            RegisterRecord { version: 0, .. } => Ok(Update::Reserve),
            placeholder => Ok(Update::Write(item.value_replacing(placeholder.version), true)),
        };
        return key.update(OPERATION, None, create).await;
    }

    let value = item.value_replacing(version);
    let outcome = key.write_record(OPERATION, Precondition::Version(version), &value, None).await?;
    Ok(outcome != WriteOutcome::VersionDiffers)
}

/// Returns the recipe whose contenders own this kind of register. Its queue has the same name.
fn queue_of(kind: Stored) -> Option<Recipe> {
    match kind {
        Stored::Record => Some(Recipe::Once),
        Stored::Schedule => Some(Recipe::Schedule),
        Stored::DoubleBarrier => Some(Recipe::DoubleBarrier),
        Stored::Register | Stored::Barrier | Stored::Latch => None,
    }
}

fn in_use_error(key: &KeyHandle, item: &Item) -> Error {
    let detail = format!("the {} is in use; stop the processes that leasehold who shows", item.kind());
    key.error(ErrorKind::InUse, OPERATION, &detail)
}
