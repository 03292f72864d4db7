//! The example of an existing application, over TLS on every service.

use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};

use leasehold_fixtures::certificates::LOCAL_HOSTS;
use leasehold_fixtures::servers::{
    EtcdServer, KubernetesServer, PostgresServer, RedisServer, ServerOptions, ZooKeeperServer,
};
use tokio::process::Command;

use crate::fixture::*;

async fn postgres_with_tls(files: &CertificateFiles) -> PostgresServer {
    let server = PostgresServer::start(ServerOptions::default()).await;
    let data = server.dir().join("data");
    let identity = files.authority.sign_for(&LOCAL_HOSTS);
    for (name, text) in [
        ("server.crt", &*identity.certificate),
        ("server.key", &identity.key),
        ("postgresql.auto.conf", "ssl = on"),
    ] {
        let file = data.join(name);
        std::fs::write(&file, text).unwrap();
        std::fs::set_permissions(&file, PermissionsExt::from_mode(0o600)).unwrap();
        chown(file, Some(data.metadata().unwrap().uid()), None).unwrap();
    }
    server.restart().await;
    server
}

#[tokio::test]
#[ignore = "needs the build of the nightly step `application`"]
async fn tls_works_with_the_applications_own_crypto_provider() {
    let files = CertificateFiles::new();
    let tls = || ServerOptions::default().tls(files.server());
    let (etcd, zookeeper, redis, postgres) = tokio::join!(
        EtcdServer::start(tls()),
        ZooKeeperServer::start(tls()),
        RedisServer::start(tls()),
        postgres_with_tls(&files)
    );
    let kubernetes = KubernetesServer::over(&etcd).await;
    kubernetes.create_namespace("locks").await;

    let ca = files.ca_option();
    let database = format!(
        "postgres://leasehold@{}/postgres?sslmode=verify-full&{}",
        postgres.endpoint(),
        ca.replace("tls_ca", "sslrootcert")
    );
    let urls = [
        format!("etcds://{}?{ca}", etcd.tls_endpoint()),
        format!("zookeepers://{}?{ca}", zookeeper.tls_endpoint()),
        format!("rediss://{}?{ca}", redis.tls_endpoint()),
        database.clone(),
        "kubernetes://locks?".into(),
    ];

    let mut application =
        Command::new(std::env::var("LEASEHOLD_APPLICATION").expect("the path of the example"));
    application
        .env_clear()
        .env("ETCD", etcd.endpoint())
        .env("DATABASE_URL", database)
        .env("KUBECONFIG", kubernetes.kubeconfig("app"));
    let ended = soon(application.args(urls.map(|url| url + "&connect_timeout=60s")).output()).await.unwrap();

    let locks = String::from_utf8_lossy(&ended.stdout).matches("locked on").count();
    assert!(ended.status.success() && locks == 5, "{ended:?}");
}
