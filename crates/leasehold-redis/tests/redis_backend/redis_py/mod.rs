//! Single-key Redis locks: sharing with redis-py and Redlock clients, and behaviour under faults.

mod blocking;
mod crashes;
mod faults;
mod fixture;
mod redlock;
mod sharing;
mod single_key_worker;
