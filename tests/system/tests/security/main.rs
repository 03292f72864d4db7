//! TLS, authentication and authorisation on real servers.

#![cfg(target_os = "linux")]

mod application;
mod bundles;
mod etcd;
mod fixture;
mod hostile;
mod logs;
mod redis;
mod renewed_certificates;
mod secrets;
mod zookeeper;
