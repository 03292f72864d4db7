//! Leases that people and foreign controllers change.

use leasehold::ErrorKind;
use leasehold_fixtures::spawn_lock;
use leasehold_testkit::is_busy;
use serde_json::{Value, json};

use crate::support::*;

/// client-go#1289
#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn foreign_labels_and_finalizers_keep_the_order_and_do_not_stop_a_release() {
    let place = Place::new().await;
    let holder = place.connect(place.via_gateway(), TTL).await;
    let waiter = place.node().await;
    let (guard, waiting) = busy_lock("a", &holder, &waiter).await;
    let entry = place.leases("locks").await.remove(0);

    for lease in place.leases("").await.iter().rev() {
        let metadata = json!({"labels": {"team": "a"}, "finalizers": ["example.com/keep"]});
        let spec = json!({"holderIdentity": "another", "leaseDurationSeconds": 1});
        place.send("PATCH", &path(lease), json!({"metadata": metadata, "spec": spec})).await;
    }
    assert_kept(&guard, TTL).await;
    assert!(!waiting.is_finished());

    let deletion = place.gateway.catch(&["DELETE"]);
    let (released, ()) = tokio::join!(guard.release(), async {
        let _deletion = soon(deletion).await;
        place.edit(&entry, json!({"labels": {"team": "b"}})).await;
    });
    released.unwrap();
    assert!(granted(waiting).await.is_held());
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn an_edit_before_the_stamp_moves_an_entry_back_only_until_its_successor_waits() {
    let place = Place::new().await;
    let first = place.connect(place.via_gateway(), HOUR).await;
    let second = place.connect(place.via_gateway(), HOUR).await;

    for is_edit_first in [true, false] {
        let stamp = place.gateway.catch(&["PATCH", r#"\"stamp\":{"#]);
        let slow = spawn_lock(first.mutex("a"));
        let stamp = soon(stamp).await;
        let entry = place.leases("locks").await.remove(0);
        let help = place.gateway.catch(&["PATCH", &path(&entry)]);
        let successor = spawn_lock(second.mutex("a"));
        let help = soon(help).await;

        if !is_edit_first {
            help.deliver().await;
        }
        place.edit(&entry, json!({"labels": {"team": "a"}})).await;
        drop((help, stamp));

        let (ahead, behind) = if is_edit_first { (successor, slow) } else { (slow, successor) };
        let guard = granted(ahead).await;
        assert_kept(&guard, TTL / 4).await;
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
async fn a_damaged_or_deleted_lease_ends_only_the_holds_that_depend_on_it() {
    let place = Place::new().await;
    let waiter = place.node().await;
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
            let holder = place.node().await;
            let name = format!("{round}-{is_session}");
            let second = holder.mutex(format!("second-{name}")).lock().await.unwrap();
            let (guard, waiting) = busy_lock(&name, &holder, &waiter).await;

            let lease = match is_session {
                true => place.session_of(&holder).await,
                false => place.leases(&format!("locks-{name}")).await.remove(0),
            };
            if edit.is_null() {
                place.delete(&lease).await
            } else {
                place.edit(&lease, edit.clone()).await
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
async fn neither_a_late_renewal_nor_a_copy_brings_a_deleted_lease_back() {
    let place = Place::new().await;
    let holder = place.connect(place.via_gateway(), TTL).await;
    let guard = holder.mutex("a").lock().await.unwrap();
    let leases = [place.leases("locks").await.remove(0), place.session_of(&holder).await];

    let renewal = soon(place.gateway.catch(&["PATCH", "leases/leasehold-session"])).await;
    place.gateway.drop_events(true);
    for lease in &leases {
        place.delete(lease).await;
    }
    assert!(renewal.deliver().await.contains("404"));

    for mut lease in leases {
        lease["metadata"]["uid"] = Value::Null;
        lease["metadata"]["resourceVersion"] = Value::Null;
        place.send("POST", "", lease).await;
    }
    assert!(!renewal.deliver().await.contains("200"));

    drop(renewal);
    soon(guard.lost()).await;
    assert!(!is_busy(place.node().await.mutex("a").try_lock().await));
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_damaged_register_names_its_lease_and_a_foreign_namesake_is_never_changed() {
    let place = Place::new().await;
    let register = place.node().await.register("a");
    let first = register.write("same").await.unwrap();
    assert_ne!(register.write("same").await.unwrap(), first, "the server ignores a write without a change");
    let lease = place.leases("registers").await.remove(0);
    place.edit(&lease, json!({"annotations": {"leasehold/record": "7"}})).await;
    let error = register.read().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Corrupt);
    assert!(error.to_string().contains(&path(&lease)[1..]) && error.remedy().is_some(), "{error}");

    place.delete(&lease).await;
    let foreign = place.send("POST", "", json!({"metadata": {"name": lease["metadata"]["name"]}})).await;
    assert_eq!(register.write("ours").await.unwrap_err().kind(), ErrorKind::Corrupt);
    assert_eq!(place.send("GET", &path(&lease), Value::Null).await, foreign);
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_holder_that_misses_an_edit_and_its_undoing_is_told() {
    let place = Place::new().await;
    let holder = place.connect(place.via_proxy(), HOUR).await;
    let waiter = place.node().await;
    for label in ["leasehold/scope", "leasehold/kind"] {
        let (guard, waiting) = busy_lock("a", &holder, &waiter).await;
        let entry = place.leases("locks").await.remove(0);
        place.proxy.cut();
        place.edit(&entry, json!({"labels": {label: null}})).await;
        let next = granted(waiting).await;
        place.edit(&entry, json!({"labels": entry["metadata"]["labels"]})).await;
        place.proxy.heal();
        soon(guard.lost()).await;
        next.release().await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_write_repairs_the_labels_of_a_register() {
    let place = Place::new().await;
    let register = place.node().await.register("r");
    register.write("1").await.unwrap();
    let lease = place.leases("registers").await.remove(0);
    for labels in [json!({"leasehold/scope": null}), Value::Null] {
        place.edit(&lease, json!({"labels": labels})).await;
        register.write("2").await.unwrap();
        assert_eq!(place.leases("registers").await[0]["metadata"]["labels"], lease["metadata"]["labels"]);
    }
}
