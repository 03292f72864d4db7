//! Registers and counters.

use leasehold_core::Coordinator;
use serde_json::Value;

use crate::contents::{COUNT, COUNTER, DELETED, PLACEHOLDER, SETTINGS, registers, settings};

pub(super) async fn values_match(coordinator: &Coordinator) {
    for (name, value) in registers() {
        let stored = coordinator.register(&name).read().await.unwrap();
        assert_eq!(stored.map(|stored| stored.value), Some(value.into()), "register {name:?}");
    }
    for name in [PLACEHOLDER, DELETED] {
        assert_eq!(coordinator.register(name).read().await.unwrap(), None, "register {name:?}");
    }

    let stored = coordinator.register(SETTINGS).json::<Value>().read().await.unwrap();
    assert_eq!(stored.map(|stored| stored.value), Some(settings()));
    assert_eq!(coordinator.counter(COUNTER).read().await.unwrap(), COUNT);
}

pub(super) async fn further_writes_work(coordinator: &Coordinator) {
    for (name, _) in registers() {
        let register = coordinator.register(&name);
        let old_version = register.read().await.unwrap().unwrap().version;

        let new_version = register.compare_and_set(old_version, "changed").await.unwrap();

        assert!(new_version > old_version, "register {name:?}");
        assert_eq!(register.read().await.unwrap().unwrap().value, "changed");
        assert!(register.delete().await.unwrap());
    }

    for name in [PLACEHOLDER, DELETED] {
        let register = coordinator.register(name);
        register.compare_and_set(0, "created").await.unwrap();
        assert_eq!(register.read().await.unwrap().unwrap().value, "created");
    }

    assert_eq!(coordinator.counter(COUNTER).add(1).await.unwrap(), COUNT + 1);
}
