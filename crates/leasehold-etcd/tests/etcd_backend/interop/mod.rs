//! Locks and elections shared with etcd's own clients: the Go `concurrency` package, `etcdctl`, and
//! the server's lock and election APIs.

mod crashes;
mod elections_and_tools;
mod fixture;
mod mutex;
