//! The Lua scripts. Each operation is a script, so it is atomic and takes a single round trip.
//!
//! 1. A script reads before it writes.
//! 2. If the server refuses writes, the first write fails as a whole.
//! 3. A script publishes its messages after it updates the sequence counter and before its other
//!    writes, because publishing fails if the Redis user lacks the permission.
//! 4. It follows that a failed script has changed at most the counter.
//!
//! Derived session keys have the same hash tag as the declared keys.
//!
//! Numbers are formatted as floats (`%.0f`), because Lua's `%d` converts to a C `long`. On a 32-bit
//! server, that is too small for a sequence number.
//!
//! Lua redefines every function on each call, so a script includes only the files it uses.

use std::sync::LazyLock;

use redis::Script;

macro_rules! scripts {
    ($($name:ident = $($file:literal),+;)*) => {$(
        pub(crate) static $name: LazyLock<Script> = LazyLock::new(|| {
            Script::new(concat!($(include_str!(concat!($file, ".lua"))),+))
        });
    )*};
}

scripts! {
    OPEN = "prelude", "expiry", "open";
    RENEW = "prelude", "expiry", "renew";
    CLOSE = "prelude", "close";
    ENQUEUE = "enqueue_alone", "prelude", "enqueue";
    WITHDRAW = "withdraw_alone", "prelude", "withdraw";
    UPDATE_ENTRY = "prelude", "update_entry";
    LOAD = "prelude", "expiry", "load";
    PREDECESSOR = "prelude", "expiry", "predecessor";
    ENTRY = "prelude", "entry";
    ENTRIES = "prelude", "expiry", "entries";
    SWEEP = "prelude", "expiry", "sweep";
    OWN_ENTRIES = "prelude", "own_entries";
    QUEUES = "prelude", "expiry", "queues";
    WRITE = "prelude", "write";
    READ = "prelude", "touch", "read";
    READ_BATCH = "prelude", "read_batch";
    DELETE = "prelude", "touch", "delete";
    REGISTERS = "registers";
    STAMPS = "stamps";
    MARK_CONFIRMED = "mark_confirmed";
    CONFIRM_GRANT = "prelude", "touch", "confirm_grant";
    VERSION = "prelude", "version";
}
