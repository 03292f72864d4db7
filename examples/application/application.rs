//! Adds leasehold to an application that already uses aws-lc-rs, sqlx, and older versions of
//! etcd-client and kube.
//!
//! Pass leasehold URLs that use TLS as arguments, and point `ETCD` (`HOST:PORT`), `DATABASE_URL`
//! and `KUBECONFIG` at the application's own services. `ci/nightly.sh application` sets all this up
//! for you.

use std::env;

use etcd_client::{Compare, CompareOp, LockOptions, Txn, TxnOp};
use leasehold::ErrorKind;
use leasehold::interop::ClientLayout;

type Result = std::result::Result<(), Box<dyn std::error::Error>>;

#[tokio::main]
async fn main() -> Result {
    // leasehold's `ring` and `aws-lc-rs` features are both disabled in this build.
    for url in env::args().skip(1) {
        let error = leasehold::connect(&url).await.expect_err("no provider is installed yet");
        assert!(
            error.kind() == ErrorKind::InvalidConfig && error.to_string().contains("provider"),
            "{error}"
        );
    }

    // This installs the build's only provider, and would panic if leasehold had added a second.
    let _own_tls = rustls::ClientConfig::builder();
    let version = kube::Client::try_default().await?.apiserver_version().await?;
    println!("Kubernetes {}", version.git_version);
    let pool = sqlx::PgPool::connect(&env::var("DATABASE_URL")?).await?;

    for url in env::args().skip(1) {
        let coordinator = leasehold::connect(&url).await?;
        coordinator.mutex("report").with(async |_| sqlx::query("SELECT 1").execute(&pool).await).await??;
        println!("locked on {}", coordinator.status().borrow().backend);
    }

    interoperate_with_etcd_client(&env::var("ETCD")?).await
}

/// Takes over a lock and an election from code that calls etcd-client directly.
async fn interoperate_with_etcd_client(host: &str) -> Result {
    let mut client = etcd_client::Client::connect([host], None).await?;
    let lease = client.lease_grant(60, None).await?.id();
    client.lock("/app/lock", Some(LockOptions::new().with_lease(lease))).await?;
    client.campaign("/app/leader", "old", lease).await?;

    let coordinator = leasehold::connect(&format!("etcd://{host}")).await?;
    let mutex = coordinator.at(ClientLayout::EtcdV3, "/app/lock").mutex()?;
    let election = coordinator.at(ClientLayout::EtcdV3, "/app/leader").election()?.value("new");
    assert_eq!(mutex.try_lock().await.unwrap_err().kind(), ErrorKind::Busy);
    assert_eq!(election.try_campaign().await.unwrap_err().kind(), ErrorKind::Busy);

    client.lease_revoke(lease).await?;
    let _guard = mutex.lock().await?;
    let leadership = election.campaign().await?;
    assert_eq!(client.leader("/app/leader").await?.kv().map(|kv| kv.value()), Some(&b"new"[..]));

    // In this layout, the condition has no bounds on the value.
    let condition = leadership.etcd_condition()?;
    let leads = Compare::create_revision(condition.key, CompareOp::Equal, condition.create_revision);
    let write = Txn::new().when([leads]).and_then([TxnOp::put("/app/routes", "new", None)]);
    assert!(client.txn(write.clone()).await?.succeeded());

    leadership.release().await?;
    assert!(!client.txn(write).await?.succeeded());
    Ok(())
}
