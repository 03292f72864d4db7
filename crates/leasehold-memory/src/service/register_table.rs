//! The registers of the service.

use std::sync::Arc;

use leasehold_core::backend::{
    BackendError, DeleteOutcome, KeyPath, RegisterWrite, RegisterWriteOutcome, VersionedValue,
};

use crate::service::state::{MAX_VALUE_BYTES, ServiceState, Topic};

impl ServiceState {
    /// Returns a register's version, or 0 if the register is absent.
    pub(crate) fn register_version(&self, register: &KeyPath) -> u64 {
        self.registers.get(register).map_or(0, |register| register.version)
    }

    pub(crate) fn write(
        &mut self,
        session: u64,
        register: &Arc<KeyPath>,
        write: RegisterWrite,
    ) -> Result<RegisterWriteOutcome, BackendError> {
        self.session(session)?;
        BackendError::check_size("write", &write.value, MAX_VALUE_BYTES)?;

        if let Some(held) = &write.if_held
            && !self.queues.get(&held.queue).is_some_and(|queue| queue.has(held))
        {
            return Ok(RegisterWriteOutcome::NotHeld);
        }
        if write.if_version.is_some_and(|expected| expected != self.register_version(register)) {
            return Ok(RegisterWriteOutcome::VersionDiffers);
        }

        let version = self.next_revision();
        self.registers.insert(Arc::clone(register), VersionedValue { value: write.value, version });
        self.notify_waiters(&Topic::Register(Arc::clone(register)));
        Ok(RegisterWriteOutcome::Written { version })
    }

    pub(crate) fn delete(&mut self, register: &Arc<KeyPath>, version: u64) -> DeleteOutcome {
        if version == 0 || version != self.register_version(register) {
            return DeleteOutcome::VersionDiffers;
        }

        self.next_revision();
        self.registers.remove(register);
        self.notify_waiters(&Topic::Register(Arc::clone(register)));
        DeleteOutcome::Deleted
    }
}
