//! Locks and elections shared with etcd's own clients: the Go `concurrency` package, `etcdctl`, and
//! the server's lock and election APIs.

mod deaths;
mod fixture;
mod mutex;
mod others;
