//! A stub that rejects recovery directories on platforms other than Unix.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::contract::backend::SessionOptions;
use crate::contract::backend_error::{BackendError, BackendErrorKind};

/// An uninhabited type, because recovery directories are only supported on Unix.
#[derive(Debug)]
pub enum JobRecord {}

pub(super) enum Directory {}

impl Directory {
    pub(super) fn open(_: &Path, _: bool, _: &SessionOptions) -> Result<Self, BackendError> {
        Err(BackendError::new(BackendErrorKind::InvalidConfig, "recovery_dir needs Unix; remove the option"))
    }

    pub(super) fn own_id(&self) -> Option<Arc<str>> {
        match *self {}
    }

    pub(super) fn own_file(&self) -> Option<PathBuf> {
        match *self {}
    }

    pub(super) fn remove_own_file(&self) -> io::Result<()> {
        match *self {}
    }

    pub(super) fn scan(&self) -> BTreeSet<Arc<str>> {
        match *self {}
    }
}
