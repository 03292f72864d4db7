//! A job while etcd restarts behind a reverse proxy, which answers a renewal with an error page.

use std::assert_matches;

use leasehold_fixtures::process::Worker;
use leasehold_fixtures::servers::{
    EtcdServer, HaProxyServer, NginxServer, ProgramServer, ReverseProxy, ServerOptions,
};

use crate::fixture::wait_for_exit_code;
use crate::job::Job;

/// The first job, after the restart. It runs until its input is closed.
struct Restarted {
    job: Job,
    run: Worker,
    url: String,
}

impl Restarted {
    async fn new(etcd: &EtcdServer, proxy: &ProgramServer<impl ReverseProxy>) -> Self {
        let url = format!("etcd://{}/cli", proxy.endpoint());
        let job = Job::new("echo ready; read line");
        let run = job.start(&url, "run a --ttl 15s --wait 1m", 1).await;

        etcd.kill().await;
        proxy.wait_for_error_page("/LeaseKeepAlive").await;
        etcd.restart().await;
        Self { job, run, url }
    }

    /// The first job may either keep its lock or be terminated. The second waits for two TTLs.
    async fn check_no_overlap(self) {
        let mut next = self.job.start_next(&self.url, "run a --wait 30s");
        while let Some(line) = next.line().await {
            assert_ne!(line, "next overlaps");
        }

        match wait_for_exit_code(&mut next).await {
            Some(0) => assert!(self.job.is_gone()),
            Some(75) => assert!(!self.job.is_gone(), "the lock is held without a job"),
            code => panic!("the second command exited with {code:?}"),
        }
    }

    async fn check_cli_exits(mut self) {
        self.run.close_input();

        // `read` fails at the end of its input, unless the lock was lost before.
        let code = wait_for_exit_code(&mut self.run).await;
        assert_matches!(code, Some(1 | 74));
        assert_eq!(self.job.start_next(&self.url, "run a --wait 1m").expect("next").await, "alone");
    }
}

async fn behind_nginx(check: impl AsyncFnOnce(Restarted)) {
    let etcd = EtcdServer::start(ServerOptions::default()).await;
    let proxy = NginxServer::in_front_of_etcd(&etcd).await;
    check(Restarted::new(&etcd, &proxy).await).await;
}

async fn behind_haproxy(check: impl AsyncFnOnce(Restarted)) {
    let etcd = EtcdServer::start(ServerOptions::default()).await;
    let proxy = HaProxyServer::in_front_of_etcd(&etcd).await;
    check(Restarted::new(&etcd, &proxy).await).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs nginx"]
async fn no_jobs_overlap_behind_nginx() {
    behind_nginx(Restarted::check_no_overlap).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs HAProxy"]
async fn no_jobs_overlap_behind_haproxy() {
    behind_haproxy(Restarted::check_no_overlap).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs nginx"]
async fn cli_exits_when_its_job_finishes_behind_nginx() {
    behind_nginx(Restarted::check_cli_exits).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs HAProxy"]
async fn cli_exits_when_its_job_finishes_behind_haproxy() {
    behind_haproxy(Restarted::check_cli_exits).await;
}
