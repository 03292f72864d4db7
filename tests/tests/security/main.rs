//! TLS, authentication and authorisation on real servers.

#![cfg(target_os = "linux")]

mod etcd;
mod fixture;
mod hostile;
mod logs;
mod redis;
mod secrets;
mod zookeeper;
