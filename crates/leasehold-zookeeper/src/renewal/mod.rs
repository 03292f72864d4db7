//! Keeps a session alive, and works out how long it is certain to stay alive.

mod task;
pub(crate) mod tick;
pub(crate) mod tracker;
pub(crate) mod window;

pub(crate) use self::task::{keep_renewed, prove_alive};
