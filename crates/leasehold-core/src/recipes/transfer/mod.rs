//! Copying stored data from one namespace to another, on any service.

mod export;
mod import;
mod item;

pub use import::{ImportPlan, ImportStep};
pub use item::Item;
