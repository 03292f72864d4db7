#![doc = include_str!("links.txt")]
#![doc = include_str!("design.md")]
//!
#![doc = include_str!("building.md")]
