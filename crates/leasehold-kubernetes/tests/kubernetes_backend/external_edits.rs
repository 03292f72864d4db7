//! Leases edited by hand or by other controllers.

use leasehold::ErrorKind;
use leasehold_fixtures::spawn_lock;
use leasehold_testkit::is_busy;
use serde_json::{Value, json};

use crate::fixture::*;

/// client-go#1289
#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn foreign_labels_and_finalizers_do_not_affect_order_or_release() {
    let fixture = Fixture::new().await;
    let holder = fixture.connect(fixture.via_gateway(), TTL).await;
    let waiter = fixture.coordinator().await;
    let (guard, waiting) = busy_lock("a", &holder, &waiter).await;
    let entry = fixture.leases("locks").await.remove(0);

    for lease in fixture.leases("").await.iter().rev() {
        let metadata = json!({"labels": {"team": "a"}, "finalizers": ["example.com/keep"]});
        let spec = json!({"holderIdentity": "another", "leaseDurationSeconds": 1});
        fixture.send("PATCH", &path(lease), json!({"metadata": metadata, "spec": spec})).await;
    }
    assert_held_for(&guard, TTL).await;
    assert!(!waiting.is_finished());

    let deletion = fixture.gateway.catch(&["DELETE"]);
    let (released, ()) = tokio::join!(guard.release(), async {
        let _deletion = soon(deletion).await;
        fixture.edit(&entry, json!({"labels": {"team": "b"}})).await;
    });
    released.unwrap();
    assert!(granted(waiting).await.is_held());
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn an_edit_cannot_reorder_an_entry_once_its_position_is_recorded() {
    let fixture = Fixture::new().await;
    let first = fixture.connect(fixture.via_gateway(), HOUR).await;
    let second = fixture.connect(fixture.via_gateway(), HOUR).await;

    for is_edit_first in [true, false] {
        let stamp = fixture.gateway.catch(&["PATCH", r#"\"stamp\":{"#]);
        let slow = spawn_lock(first.mutex("a"));
        let stamp = soon(stamp).await;
        let entry = fixture.leases("locks").await.remove(0);
        let help = fixture.gateway.catch(&["PATCH", &path(&entry)]);
        let successor = spawn_lock(second.mutex("a"));
        let help = soon(help).await;

        if !is_edit_first {
            help.deliver().await;
        }
        fixture.edit(&entry, json!({"labels": {"team": "a"}})).await;
        drop((help, stamp));

        let (ahead, behind) = if is_edit_first { (successor, slow) } else { (slow, successor) };
        let guard = granted(ahead).await;
        assert_held_for(&guard, TTL / 4).await;
        assert!(!behind.is_finished());

        let token = guard.fencing_token();
        drop(guard);
        let next = granted(behind).await;
        assert!(next.fencing_token() > token);
        next.release().await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_damaged_or_deleted_lease_only_affects_dependent_locks() {
    let fixture = Fixture::new().await;
    let waiter = fixture.coordinator().await;
    let bystander = waiter.mutex("other").lock().await.unwrap();
    let edits = [
        json!({"annotations": {"leasehold/record": "{"}}),
        json!({"annotations": null}),
        json!({"labels": {"leasehold/kind": "register"}}),
        json!({"labels": null}),
        Value::Null,
    ];

    for (round, edit) in edits.into_iter().enumerate() {
        for is_session in [false, true] {
            let holder = fixture.coordinator().await;
            let name = format!("{round}-{is_session}");
            let second = holder.mutex(format!("second-{name}")).lock().await.unwrap();
            let (guard, waiting) = busy_lock(&name, &holder, &waiter).await;

            let lease = match is_session {
                true => fixture.session_of(&holder).await,
                false => fixture.leases(&format!("locks-{name}")).await.remove(0),
            };
            if edit.is_null() {
                fixture.delete(&lease).await
            } else {
                fixture.edit(&lease, edit.clone()).await
            }

            soon(guard.lost()).await;
            assert!(granted(waiting).await.fencing_token() > guard.fencing_token());
            assert_eq!((second.is_held(), bystander.is_held()), (!is_session, true), "{name}");
        }
    }
}

/// A PUT would create the deleted Leases again.
#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_late_renewal_or_a_copy_cannot_revive_a_deleted_lease() {
    let fixture = Fixture::new().await;
    let holder = fixture.connect(fixture.via_gateway(), TTL).await;
    let guard = holder.mutex("a").lock().await.unwrap();
    let leases = [fixture.leases("locks").await.remove(0), fixture.session_of(&holder).await];

    let renewal = soon(fixture.gateway.catch(&["PATCH", "leases/leasehold-session"])).await;
    fixture.gateway.drop_events(true);
    for lease in &leases {
        fixture.delete(lease).await;
    }
    assert!(renewal.deliver().await.contains("404"));

    for mut lease in leases {
        lease["metadata"]["uid"] = Value::Null;
        lease["metadata"]["resourceVersion"] = Value::Null;
        fixture.send("POST", "", lease).await;
    }
    assert!(!renewal.deliver().await.contains("200"));

    drop(renewal);
    soon(guard.lost()).await;
    assert!(!is_busy(fixture.coordinator().await.mutex("a").try_lock().await));
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_damaged_or_foreign_register_lease_is_reported_as_corrupt() {
    let fixture = Fixture::new().await;
    let register = fixture.coordinator().await.register("a");
    let first = register.write("same").await.unwrap();
    assert_ne!(register.write("same").await.unwrap(), first, "the server ignores a write without a change");
    let lease = fixture.leases("registers").await.remove(0);
    fixture.edit(&lease, json!({"annotations": {"leasehold/record": "7"}})).await;
    let error = register.read().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Corrupt);
    assert!(error.to_string().contains(&path(&lease)[1..]) && error.remedy().is_some(), "{error}");

    fixture.delete(&lease).await;
    let foreign = fixture.send("POST", "", json!({"metadata": {"name": lease["metadata"]["name"]}})).await;
    assert_eq!(register.write("ours").await.unwrap_err().kind(), ErrorKind::Corrupt);
    assert_eq!(fixture.send("GET", &path(&lease), Value::Null).await, foreign);
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_holder_detects_lock_loss_even_if_a_removed_label_is_restored() {
    let fixture = Fixture::new().await;
    let holder = fixture.connect(fixture.via_proxy(), HOUR).await;
    let waiter = fixture.coordinator().await;
    for label in ["leasehold/scope", "leasehold/kind"] {
        let (guard, waiting) = busy_lock("a", &holder, &waiter).await;
        let entry = fixture.leases("locks").await.remove(0);
        fixture.proxy.cut();
        fixture.edit(&entry, json!({"labels": {label: null}})).await;
        let next = granted(waiting).await;
        fixture.edit(&entry, json!({"labels": entry["metadata"]["labels"]})).await;
        fixture.proxy.heal();
        soon(guard.lost()).await;
        next.release().await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_write_repairs_the_labels_of_a_register() {
    let fixture = Fixture::new().await;
    let register = fixture.coordinator().await.register("r");
    register.write("1").await.unwrap();
    let lease = fixture.leases("registers").await.remove(0);
    for labels in [json!({"leasehold/scope": null}), Value::Null] {
        fixture.edit(&lease, json!({"labels": labels})).await;
        register.write("2").await.unwrap();
        assert_eq!(fixture.leases("registers").await[0]["metadata"]["labels"], lease["metadata"]["labels"]);
    }
}
