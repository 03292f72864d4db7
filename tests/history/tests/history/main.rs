//! Tests that the checker accepts valid histories and rejects invalid histories for the right
//! reason.

mod deadlines;
mod fences;
mod generator;
mod invalid;
mod json_lines;
mod linearizability;
mod mutations;
mod scale;
mod script;
mod valid;
