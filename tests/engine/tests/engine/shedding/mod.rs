//! Load shedding: it must keep an overloaded service useful, and leave every other service alone.

mod capacity;
mod healthy_service;
pub(crate) mod model;
mod neighbours;
mod recovery;
