//! Passwords in a file that changes while sessions are open.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::LockBackend;
use leasehold_core::config::Secret;
use leasehold_core::{Coordinator, ErrorKind};
use tempfile::TempDir;
use tokio::time::sleep;

use super::helpers::{BusyLock, PASSWORD, access, assert_new_coordinator_locks, assert_short_error};
use crate::contract::Access;
use crate::fixture::{Fixture, QUIET_PERIOD, SHORT_TIMEOUT, retry_on, soon, wait_until};
use crate::recipes::application::assert_resumes;

const NEW_PASSWORD: &str = "second-hunter2";

/// Two coordinators with a password from a file.
struct Deployment {
    fixture: Fixture,
    file: PathBuf,
    backend: Arc<dyn LockBackend>,
    holder: Coordinator,
    waiter: Coordinator,
    _directory: TempDir,
}

impl Deployment {
    async fn start(fixture: Fixture) -> Self {
        Self::start_with(fixture, |file| Secret::from_file(file).expect("the file is read")).await
    }

    async fn start_with(fixture: Fixture, secret: impl Fn(PathBuf) -> Secret) -> Self {
        let fixture = fixture.with_session_kills();
        fixture.service.require_password(&fixture.namespace, PASSWORD).await;
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("password");
        fs::write(&file, PASSWORD).expect("the file is written");
        let [backend, of_waiter] = [(); 2].map(|()| {
            fixture.service.backend_with(access(&fixture).with_login(Access::USER, secret(file.clone())))
        });
        let holder = fixture.connect(fixture.builder_with(backend.clone())).await;
        let waiter = fixture.connect(fixture.builder_with(of_waiter)).await;
        Self { fixture, file, backend, holder, waiter, _directory: directory }
    }

    fn write_file(&self, password: &str) {
        fs::write(&self.file, password).expect("the file is written");
    }

    async fn busy_lock(&self) -> BusyLock {
        BusyLock::new("busy", &self.holder, &self.waiter).await
    }

    async fn break_connections(&self) {
        self.fixture.service.cut().await;
        self.fixture.service.heal().await;
    }

    async fn assert_new_session_locks(&self) {
        assert_new_coordinator_locks(&self.fixture, self.fixture.builder_with(self.backend.clone())).await;
    }

    /// Asserts that the holder and the waiter survive a reconnection, and that new sessions work.
    async fn assert_reconnects(&self, busy: BusyLock) {
        self.break_connections().await;
        busy.assert_kept(&self.fixture).await;
        busy.hand_over().await;
        self.assert_new_session_locks().await;
    }
}

pub(super) async fn password_rotation_works_if_the_server_is_updated_first(fixture: Fixture) {
    let deployment = Deployment::start(fixture).await;
    let busy = deployment.busy_lock().await;
    deployment.fixture.service.change_password(NEW_PASSWORD).await;
    // Authentication fails until the file changes.
    deployment.break_connections().await;
    sleep(QUIET_PERIOD * 2).await;
    deployment.write_file(NEW_PASSWORD);
    deployment.assert_reconnects(busy).await;
}

pub(super) async fn password_rotation_works_if_the_file_is_updated_first(fixture: Fixture) {
    let deployment = Deployment::start(fixture).await;
    deployment.write_file(NEW_PASSWORD);
    deployment.assert_new_session_locks().await;
    deployment.fixture.service.change_password(NEW_PASSWORD).await;
    // These sessions have never waited, so they may need extra connections now.
    deployment.busy_lock().await.hand_over().await;
    deployment.assert_reconnects(deployment.busy_lock().await).await;
}

pub(super) async fn an_outdated_password_is_reported_until_the_file_changes(fixture: Fixture) {
    let deployment = Deployment::start(fixture).await;
    deployment.fixture.service.change_password(NEW_PASSWORD).await;
    deployment.break_connections().await;
    let mutex = deployment.holder.mutex("free");
    // A session retries for up to one TTL, after which the caller must be told the cause.
    let kinds = [ErrorKind::Unavailable, ErrorKind::Unauthenticated];
    soon("the refusal is reported", async {
        while assert_short_error(mutex.try_lock_for(SHORT_TIMEOUT).await, &kinds).is_retryable() {}
    })
    .await;
    deployment.write_file(NEW_PASSWORD);
    let lock = async || {
        sleep(QUIET_PERIOD).await;
        mutex.lock().await
    };
    drop(retry_on(&kinds, "the new password is used", lock).await);
}

pub(super) async fn work_resumes_once_the_password_file_is_updated(fixture: Fixture) {
    let deployment = Deployment::start(fixture).await;
    let coordinators = [deployment.holder.clone(), deployment.waiter.clone()];

    assert_resumes(&coordinators, async |_| {
        deployment.fixture.service.change_password(NEW_PASSWORD).await;
        deployment.fixture.service.cut().await;
        wait_until("the sessions are lost", async || {
            coordinators.iter().all(|coordinator| coordinator.status().borrow().session.is_none())
        })
        .await;

        deployment.fixture.service.heal().await;
        let is_refused = async |coordinator: &Coordinator| {
            coordinator.register("any").read().await.is_err_and(|error| !error.is_retryable())
        };
        for coordinator in &coordinators {
            wait_until("the loops stall", async || {
                is_refused(coordinator).await && coordinator.status().borrow().stalled_loops > 0
            })
            .await;
        }

        deployment.write_file(NEW_PASSWORD);
    })
    .await;
}

pub(super) async fn locks_survive_a_missing_password_file(fixture: Fixture) {
    let deployment = Deployment::start(fixture).await;
    let busy = deployment.busy_lock().await;
    fs::remove_file(&deployment.file).expect("the file is removed");
    deployment.assert_reconnects(busy).await;
}

pub(super) async fn locks_survive_a_half_written_password_file(fixture: Fixture) {
    let deployment = Deployment::start(fixture).await;
    let busy = deployment.busy_lock().await;
    deployment.write_file(&NEW_PASSWORD[..NEW_PASSWORD.len() / 2]);
    deployment.assert_reconnects(busy).await;
}

/// Returns a callback that reads `file`. It fails without the file, and blocks if it is empty.
fn callback(file: PathBuf, refresh_after: Duration) -> Secret {
    let read = async move || loop {
        match fs::read_to_string(&file) {
            Ok(password) if password.is_empty() => std::thread::sleep(QUIET_PERIOD),
            read => return read.map(|password| (password, refresh_after)),
        }
    };
    Secret::from_callback(read).expect("a thread")
}

pub(super) async fn the_password_callback_is_called_again_after_an_auth_failure(fixture: Fixture) {
    let deployment = Deployment::start_with(fixture, |file| callback(file, Duration::MAX)).await;
    let busy = deployment.busy_lock().await;
    deployment.write_file(NEW_PASSWORD);
    deployment.fixture.service.change_password(NEW_PASSWORD).await;
    deployment.assert_reconnects(busy).await;
}

pub(super) async fn locks_survive_a_failing_or_hung_password_callback(fixture: Fixture) {
    let deployment = Deployment::start_with(fixture, |file| callback(file, Duration::ZERO)).await;
    let busy = deployment.busy_lock().await;
    fs::remove_file(&deployment.file).expect("the file is removed");
    // Calls are a second apart.
    sleep(Duration::from_secs(2)).await;
    deployment.assert_new_session_locks().await;
    deployment.write_file("");
    sleep(Duration::from_secs(3)).await;
    deployment.assert_reconnects(busy).await;

    let Deployment { fixture, file, .. } = &deployment;
    let login = access(fixture).with_login(Access::USER, callback(file.join("missing"), Duration::MAX));
    let builder = fixture.builder_with(fixture.service.backend_with(login)).connect_timeout(SHORT_TIMEOUT);
    wait_until("the error names the callback", async || {
        let error = builder.clone().connect().await.expect_err("there is no password");
        error.to_string().contains("the credential source failed")
    })
    .await;
}
