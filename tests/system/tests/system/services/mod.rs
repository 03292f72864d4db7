//! Application scenarios over several services, through the facade.

mod applications;
mod data_loss;
mod failing_log;
mod fencing_sql;
mod foreign_guards;
mod format_version;
mod mixed;
mod multi_lock;
mod stuck_log;
