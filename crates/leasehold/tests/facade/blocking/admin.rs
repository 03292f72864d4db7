//! Tests of listing contenders and forcing releases.

use std::time::Duration;

use leasehold::admin::{ContenderState, Recipe, Released};
use leasehold::blocking::wait;
use leasehold::memory::MemoryService;
use leasehold::{ErrorKind, LossReason};
use leasehold_testkit::is_busy;

use super::{SHORT_TIMEOUT, open, wait_until_empty};

#[test]
fn admin_can_list_holders_and_request_or_force_a_release() {
    let service = MemoryService::new();
    let owner = open(&service);
    let admin = open(&service).admin().grace(Duration::ZERO);
    let guard = owner.mutex("cache/users").lock().unwrap();
    assert_eq!(admin.names(Recipe::Mutex, "cache/").unwrap(), ["cache/users"]);
    let contenders = admin.contenders(Recipe::Mutex, "cache/users").unwrap();
    assert_eq!(contenders.len(), 1);
    assert!(contenders[0].holds());
    assert_eq!(contenders[0].fencing_token, guard.fencing_token());

    assert_eq!(admin.ask_to_release(Recipe::Mutex, "cache/users", "ops").unwrap(), 1);
    assert_eq!(wait(guard.asked_to_release()), "ops");
    assert!(guard.is_held(), "a request does not end the hold");
    let entry = contenders[0].entry;
    assert!(admin.ask_entry_to_release(Recipe::Mutex, "cache/users", entry, "ops").unwrap());

    let released = admin.force_release(Recipe::Mutex, "cache/users", "ops").unwrap();
    assert_eq!(released, Released::ByForce);
    assert_eq!(wait(guard.lost()), LossReason::ForceReleased);
    assert!(guard.release().unwrap_err().loss_reason().is_some());
    assert_eq!(admin.force_release(Recipe::Mutex, "cache/users", "ops").unwrap(), Released::WasFree);
    assert_eq!(
        admin.force_release_entry(Recipe::Mutex, "cache/users", entry, "ops").unwrap(),
        Released::WasFree
    );
    let error = admin.contenders(Recipe::Mutex, "\0").unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidName);
    wait_until_empty(&service);
}

#[test]
fn admin_lists_contenders_and_asks_the_holder_to_release() {
    let service = MemoryService::new();
    let owner = open(&service).mutex("one");
    let coordinator = open(&service);
    let other = coordinator.mutex("one");
    let admin = coordinator.admin();
    let guard = owner.lock().unwrap();
    assert!(is_busy(other.try_lock_for(SHORT_TIMEOUT)));
    let states: Vec<_> =
        admin.contenders(Recipe::Mutex, "one").unwrap().iter().map(|contender| contender.state).collect();
    assert_eq!(states[0], ContenderState::Holding);
    assert_eq!(admin.ask_to_release(Recipe::Mutex, "one", "the other").unwrap(), 1);
    assert_eq!(wait(guard.asked_to_release()), "the other");
    guard.release().unwrap();
    assert_eq!(admin.force_release(Recipe::Mutex, "one", "the other").unwrap(), Released::WasFree);
    assert_eq!(admin.ask_to_release(Recipe::Mutex, "one", "the other").unwrap(), 0);
}
