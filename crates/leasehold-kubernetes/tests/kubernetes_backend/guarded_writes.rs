//! Guarded writes that stop between their requests.

use leasehold_fixtures::gateway::CaughtRequest;

use crate::support::*;

/// Catches the staging, and then optionally the commit.
async fn catch_write(place: &Place, is_commit: bool) -> CaughtRequest {
    let staged = if is_commit { r#"\"staged\":null"# } else { r#"\"staged\":{"# };
    soon(place.gateway.catch(&["PATCH", "registers-r", staged])).await
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_write_of_a_removed_holder_never_appears_after_the_next_holder_has_read() {
    let place = Place::new().await;
    let old = place.connect(place.via_gateway(), HOUR).await;
    let new = place.node().await;
    let ours = old.register("r");
    let theirs = new.register("r");
    theirs.write("before").await.unwrap();
    let before = theirs.read().await.unwrap();

    for is_commit in [false, true] {
        let (guard, waiting) = busy_lock("a", &old, &new).await;
        let take_over = async {
            let write = catch_write(&place, is_commit).await;
            place.delete(&place.leases("locks").await[0]).await;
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
async fn a_writer_learns_of_a_commit_by_a_reader_even_after_a_further_write() {
    let place = Place::new().await;
    let writer = place.connect(place.via_gateway(), HOUR).await;
    let reader = place.node().await;
    let ours = writer.register("r");
    let theirs = reader.register("r");
    let guard = writer.mutex("a").lock().await.unwrap();
    let overtake = async {
        let _commit = catch_write(&place, true).await;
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
async fn two_values_of_the_largest_size_fit_into_the_annotations() {
    let place = Place::new().await;
    let node = place.node().await;
    let name = "锁".repeat(85);
    let register = node.register(&name);
    let guard = node.mutex(&name).lock().await.unwrap();
    for byte in [0xff, 0] {
        let value = vec![byte; node.capabilities().max_value_bytes - 64];
        register.write_held(&guard, value.clone()).await.unwrap();
        assert!(register.read().await.unwrap().unwrap().value == value);
    }
}
