//! Opens the data that earlier releases stored, and pins what today's code stores.

#![cfg(target_os = "linux")]

mod encodings;
mod etcd;
mod kubernetes;
mod postgres;
mod redis;
mod schema;
mod sqlite;
mod zookeeper;
