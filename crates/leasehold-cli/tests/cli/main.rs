//! Tests of the CLI binary, against real servers and on a terminal.

#![cfg(target_os = "linux")]

mod bad_input;
mod cron;
mod cron_cluster;
mod cron_deploy;
mod cron_reports;
mod descendants;
mod docs;
mod doctor;
mod doctor_divergence;
mod doctor_records;
mod doctor_smoke_test;
mod elections;
mod fixture;
mod foreign_path;
mod frozen_threads;
mod history;
mod incidents;
mod inherited_state;
mod job;
mod kubernetes;
mod limits;
mod login_burst;
mod messages;
mod outage;
mod partitions;
mod postgres_doctor;
mod postgres_url;
mod redis_py;
mod reverse_proxy;
mod scheduling;
mod schema;
mod security;
mod services;
mod shared_cluster;
mod slow_dns;
mod sqlite;
mod start;
mod stopped_supervisor;
mod terminal;
mod terminal_signals;
mod tty;
mod two_machines;
mod unsupported_servers;
mod usage;
