//! Guarded writes that stop between their requests.

use leasehold_fixtures::gateway::CaughtRequest;

use crate::fixture::*;

/// Catches the staging, and then optionally the commit.
async fn catch_write(fixture: &Fixture, is_commit: bool) -> CaughtRequest {
    let staged = if is_commit { r#"\"staged\":null"# } else { r#"\"staged\":{"# };
    soon(fixture.gateway.catch(&["PATCH", "registers-r", staged])).await
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_stale_write_cannot_land_after_the_next_holder_reads() {
    let fixture = Fixture::new().await;
    let old = fixture.connect(fixture.via_gateway(), HOUR).await;
    let new = fixture.coordinator().await;
    let ours = old.register("r");
    let theirs = new.register("r");
    theirs.write("before").await.unwrap();
    let before = theirs.read().await.unwrap();

    for is_commit in [false, true] {
        let (guard, waiting) = busy_lock("a", &old, &new).await;
        let take_over = async {
            let write = catch_write(&fixture, is_commit).await;
            fixture.delete(&fixture.leases("locks").await[0]).await;
            let next = granted(waiting).await;
            assert_eq!(theirs.read().await.unwrap(), before);
            assert_eq!(write.deliver().await.contains("200"), !is_commit);
            assert_eq!(theirs.read().await.unwrap(), before);
            next.release().await.unwrap();
        };

        let ((), written) = tokio::join!(take_over, ours.write_held(&guard, "late"));
        assert!(written.is_err());
        assert_eq!(theirs.read().await.unwrap(), before);
    }
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_staged_write_succeeds_if_a_reader_commits_then_overwrites_it() {
    let fixture = Fixture::new().await;
    let writer = fixture.connect(fixture.via_gateway(), HOUR).await;
    let reader = fixture.coordinator().await;
    let ours = writer.register("r");
    let theirs = reader.register("r");
    let guard = writer.mutex("a").lock().await.unwrap();
    let overtake = async {
        let _commit = catch_write(&fixture, true).await;
        let read = theirs.read().await.unwrap().unwrap();
        theirs.write("further").await.unwrap();
        read
    };
    let (read, written) = tokio::join!(overtake, ours.write_held(&guard, "staged"));
    assert_eq!((read.value, read.version), ("staged".into(), written.unwrap()));
    assert_eq!(ours.read().await.unwrap().unwrap().value, "further");
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn two_maximum_size_values_fit_in_the_annotations() {
    let fixture = Fixture::new().await;
    let coordinator = fixture.coordinator().await;
    let name = "锁".repeat(85);
    let register = coordinator.register(&name);
    let guard = coordinator.mutex(&name).lock().await.unwrap();
    for byte in [0xff, 0] {
        let value = vec![byte; coordinator.capabilities().max_value_bytes - 64];
        register.write_held(&guard, value.clone()).await.unwrap();
        assert!(register.read().await.unwrap().unwrap().value == value);
    }
}
