//! Application scenarios over several services, through the facade.

#![cfg(target_os = "linux")]

mod applications;
mod fencing_sql;
mod multi_lock;
