//! The Lua scripts. Each operation is a script, so it is atomic and takes a single round trip.
//!
//! 1. A script reads before it writes.
//! 2. If the server refuses writes, the first write fails as a whole.
//! 3. A script publishes its messages after it updates the sequence counter and before its other
//!    writes, because publishing fails if the Redis user lacks the permission.
//! 4. So a failed script has changed at most the counter.
//!
//! Derived session keys have the same hash tag as the declared keys.

use std::sync::LazyLock;

use redis::Script;

macro_rules! scripts {
    ($($(#[$doc:meta])* $name:ident = $file:literal;)*) => {$(
        $(#[$doc])*
        pub(crate) static $name: LazyLock<Script> = LazyLock::new(|| {
            Script::new(concat!(include_str!("prelude.lua"), include_str!(concat!($file, ".lua"))))
        });
    )*};
}

scripts! {
    OPEN = "open";
    RENEW = "renew";
    CLOSE = "close";
    ENQUEUE = "enqueue";
    WITHDRAW = "withdraw";
    REDELETE = "redelete";
    UPDATE_ENTRY = "update_entry";
    LOAD = "load";
    PREDECESSOR = "predecessor";
    ENTRY = "entry";
    ENTRIES = "entries";
    CHECK = "check";
    QUEUES = "queues";
    WRITE = "write";
    VERSION = "version";
}
