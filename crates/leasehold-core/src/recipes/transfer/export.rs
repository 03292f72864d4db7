//! Reading items.

use super::item::Item;
use crate::admin::{Admin, Stored};
use crate::client::key_handle::KeyHandle;
use crate::client::register::record::without_placeholder;
use crate::contract::session::VersionedValue;
use crate::error::{Error, ErrorKind};

impl Admin {
    /// Reads the items with these names, leaving out the names that have no value. An item that is
    /// damaged or denied has its own error.
    ///
    /// # Errors
    /// Returns the same errors as [`Admin::contenders`].
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    #[doc(hidden)]
    pub async fn export(&self, kind: Stored, names: &[String]) -> Result<Vec<Result<Item, Error>>, Error> {
        const OPERATION: &str = "export";
        let keys: Vec<_> = names.iter().map(|name| self.stored_key(kind, name)).collect();
        let registers = read_registers(OPERATION, &keys).await?;

        let mut items = Vec::with_capacity(keys.len());
        for (key, register) in keys.iter().zip(registers) {
            match register {
                Ok(stored) => items.extend(without_placeholder(stored.as_ref()).map(|stored| {
                    let damaged = || key.error(ErrorKind::Corrupt, OPERATION, "the stored value is damaged");
                    Item::from_stored(kind, key.name(), stored).ok_or_else(damaged)
                })),
                Err(error) => items.push(Err(error)),
            }
        }
        Ok(items)
    }

    pub(super) fn stored_key(&self, kind: Stored, name: &str) -> KeyHandle {
        KeyHandle::new(self.coordinator().clone(), kind.kind(), name)
    }
}

/// Reads the register of each key, in batches.
pub(super) async fn read_registers(
    operation: &'static str,
    keys: &[KeyHandle],
) -> Result<Vec<Result<Option<VersionedValue>, Error>>, Error> {
    let Some(first) = keys.first() else { return Ok(Vec::new()) };

    let paths = keys.iter().map(|key| key.path(operation)).collect::<Result<Vec<_>, _>>()?;
    first.read_registers(operation, &paths).await
}
