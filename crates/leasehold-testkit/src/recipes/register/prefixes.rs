//! Cases for listing and watching the registers under a prefix.

use futures::future::join_all;
use leasehold_core::ErrorKind;
use leasehold_core::backend::KeyKind;
use leasehold_core::config::MAX_NAME_BYTES;
use leasehold_core::register::{RegisterEvent, RegisterMap, RegisterMapStream};

use crate::fixture::{
    Fixture, TEST_TIMEOUT, assert_fails, assert_pending, soon, write_after_outage, write_raw,
};

/// Returns `name=value` for each register, or `name!kind` if it can't be read.
fn describe(registers: &RegisterMap) -> Vec<String> {
    let lines = registers.iter().map(|(name, read)| match read {
        Ok(seen) => format!("{name}={}", String::from_utf8_lossy(&seen.value)),
        Err(error) => format!("{name}!{:?}", error.kind()),
    });
    lines.collect()
}

/// Polls the stream until it has exactly these registers, and checks each batch on the way.
async fn wait_for_registers(stream: &mut RegisterMapStream, expected: &[&str]) {
    soon(&format!("the registers are {expected:?}"), async {
        while describe(stream.current()) != expected {
            let mut registers = stream.current().clone();
            let events = stream.next().await.expect("the stream is still open");

            let names: Vec<_> = events.into_iter().map(|event| apply(event, &mut registers)).collect();
            assert!(names.is_sorted_by(|first, second| first < second), "{names:?}");
            assert_eq!(describe(&registers), describe(stream.current()), "the events add up");
        }
    })
    .await;
}

/// Applies an event and returns its name.
fn apply(event: RegisterEvent, registers: &mut RegisterMap) -> String {
    match event {
        RegisterEvent::Put(name, value) => {
            registers.insert(name.clone(), Ok(value));
            name
        }
        RegisterEvent::Unreadable(name, error) => {
            assert_eq!(error.name(), Some(&*name));
            registers.insert(name.clone(), Err(error));
            name
        }
        RegisterEvent::Deleted(name) => {
            assert!(registers.remove(&name).is_some(), "{name} was never reported");
            name
        }
    }
}

pub(super) async fn a_prefix_is_matched_as_plain_text(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let mut names =
        [".", "..", ".a", "%", "%2F", "*", "_", "a", "a b", "a/", "a/b", "a0", "ab", "~", "é", "锁"];
    names.sort_unstable();
    join_all(names.map(async |name| coordinator.register(name).write(name).await.expect("written"))).await;

    for prefix in ["", ".", "..", "%", "%2", "*", "_", "a", "a ", "a/", "A", "~", "é", "锁", "none"] {
        let registers = coordinator.registers(prefix);
        let listed = soon("a listing finishes", registers.list()).await.expect("listed");
        let mut stream = registers.watch().expect("a valid prefix");
        let first = soon("the first batch", stream.next()).await.expect("the stream is open");

        let matching = names.iter().filter(|name| name.starts_with(prefix));
        let expected: Vec<_> = matching.map(|name| format!("{name}={name}")).collect();
        assert_eq!(describe(&listed), expected, "{prefix:?}");
        assert_eq!(describe(stream.current()), expected, "{prefix:?}");
        assert_eq!(first.len(), expected.len(), "{prefix:?}");
    }

    for invalid in ["a\n".to_owned(), "a".repeat(MAX_NAME_BYTES + 1)] {
        assert_fails(coordinator.registers(&invalid).list().await, ErrorKind::InvalidName);
        assert_fails(coordinator.registers(&invalid).watch(), ErrorKind::InvalidName);
    }
}

pub(super) async fn a_corrupt_register_is_unreadable_and_a_placeholder_is_absent(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let session = fixture.session().await;
    let path = |name| fixture.path_of(KeyKind::Register, name);
    coordinator.register("a/damaged").write("intact").await.expect("written");
    coordinator.counter("a/counter").add(7).await.expect("added");
    let mut stream = coordinator.registers("a/").watch().expect("a valid prefix");
    wait_for_registers(&mut stream, &["a/counter=7", "a/damaged=intact"]).await;

    write_raw(&session, &path("a/reserved"), b"leasehold/1 reserved\n").await;
    write_raw(&session, &path("a/damaged"), b"foreign").await;

    let expected = ["a/counter=7", "a/damaged!Corrupt"];
    wait_for_registers(&mut stream, &expected).await;
    assert_eq!(describe(&coordinator.registers("a/").list().await.expect("listed")), expected);

    coordinator.register("a/damaged").write("repaired").await.expect("written");
    wait_for_registers(&mut stream, &["a/counter=7", "a/damaged=repaired"]).await;
}

pub(super) async fn a_prefix_watch_survives_disconnects_restarts_and_session_expiry(fixture: Fixture) {
    let fixture = fixture.with_disconnects();
    let coordinator = fixture.coordinator().await;
    let other = fixture.direct_coordinator().await;
    write_after_outage("written", &other.register("a/constant"), "").await;
    let mut stream = coordinator.registers("a/").watch().expect("a valid prefix");
    wait_for_registers(&mut stream, &["a/constant="]).await;
    assert_pending("nothing has changed", stream.next()).await;

    for fault in ["nothing", "a cut", "a restart", "a lost session"] {
        match fault {
            "a cut" => fixture.service.cut().await,
            "a restart" => fixture.service.restart().await,
            "a lost session" => fixture.expire(&coordinator).await,
            _ => {}
        }
        write_after_outage("written", &other.register("a/fault"), fault).await;
        fixture.service.heal().await;

        let events = soon("the change is reported", stream.next()).await.expect("the stream is open");
        assert_eq!(events.len(), 1, "only the difference is reported: {events:?}");
        wait_for_registers(&mut stream, &["a/constant=", &format!("a/fault={fault}")]).await;
    }

    soon("the coordinator is shut down", coordinator.shutdown(TEST_TIMEOUT)).await.expect("nothing is held");
    assert!(soon("the end", stream.next()).await.is_none());
}
