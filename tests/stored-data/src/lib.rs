//! What the samples of stored data contain, and the checks that every sample must pass.
//!
//! The README explains how to add a sample.

mod checks;
mod client;
pub mod contents;
mod directories;

pub use checks::{check_records, check_tokens, recorded_token};
pub use client::{Client, backend_at};
pub use directories::{new_sample_dir, sample_dirs};
