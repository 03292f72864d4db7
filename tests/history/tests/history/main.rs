//! Tests that the checker accepts valid histories and rejects invalid histories for the right
//! reason.

mod broken;
mod fences;
mod generator;
mod linearizability;
mod lines;
mod mutations;
mod scale;
mod script;
mod valid;
