//! The registers of the service.

use std::sync::Arc;

use leasehold_core::backend::{
    BackendError, DeleteOutcome, KeyKind, KeyPath, Namespace, RegisterReport, RegisterWrite,
    RegisterWriteOutcome, VersionedValue,
};

use crate::service::state::{MAX_VALUE_BYTES, ServiceState};

/// The registers of one kind whose last segment starts with a prefix.
#[derive(Clone)]
pub(crate) struct RegisterRange {
    /// The start that their paths share.
    start: String,
}

impl RegisterRange {
    pub(crate) fn new(namespace: &Namespace, kind: KeyKind, prefix: &str) -> Self {
        Self { start: KeyPath::prefix(namespace, kind) + prefix }
    }

    /// A path with another slash belongs to a nested namespace.
    fn contains(&self, register: &KeyPath) -> bool {
        register.as_str().strip_prefix(&self.start).is_some_and(|rest| !rest.contains('/'))
    }
}

impl ServiceState {
    /// Reports the changes in `range` after a position in the register log, or else all of it.
    pub(crate) fn report_since(&self, position: Option<usize>, range: &RegisterRange) -> RegisterReport {
        let read = |register: &Arc<KeyPath>| {
            range
                .contains(register)
                .then(|| ((**register).clone(), Ok(self.registers.get(register).cloned())))
        };

        match position.and_then(|position| self.register_log.since(position)) {
            Some(changed) => RegisterReport::Partial(changed.filter_map(read).collect()),
            None => RegisterReport::All(self.registers.keys().filter_map(read).collect()),
        }
    }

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
        self.notify_register_changed(register);
        Ok(RegisterWriteOutcome::Written { version })
    }

    pub(crate) fn delete(&mut self, register: &Arc<KeyPath>, version: u64) -> DeleteOutcome {
        if version == 0 || version != self.register_version(register) {
            return DeleteOutcome::VersionDiffers;
        }

        self.next_revision();
        self.registers.remove(register);
        self.notify_register_changed(register);
        DeleteOutcome::Deleted
    }
}
