//! Cases for lock names: invalid names are refused, and valid names stay distinct.

use leasehold_core::ErrorKind;

use super::adapters::MutexFixture;
use crate::is_busy;

pub(super) async fn invalid_names_are_rejected(fixture: MutexFixture) {
    let coordinator = fixture.coordinator().await;
    let too_long = "n".repeat(256);
    for bad in ["", &too_long, "a\0b", "a\nb", "\u{7f}", "\u{85}"] {
        let mutex = coordinator.mutex(bad);
        for error in [
            mutex.lock().await.expect_err(bad),
            mutex.try_lock().await.expect_err(bad),
            mutex.with(|_held| async {}).await.expect_err(bad),
        ] {
            assert_eq!(error.kind(), ErrorKind::InvalidName);
            assert_eq!((error.name(), error.backend()), (Some(bad), Some(fixture.service.name())));
            assert!(std::error::Error::source(&error).is_none(), "a source would repeat the reason");
        }
    }
    assert_eq!(fixture.list_keys().await, Vec::<String>::new());
}

pub(super) async fn unusual_names_do_not_collide(fixture: MutexFixture) {
    let coordinator = fixture.coordinator().await;
    let longest = "é".repeat(127);
    let names = [
        "a",
        "A",
        "a/b",
        "a/",
        "/a",
        "/",
        "//",
        ".",
        "..",
        "...",
        "a/..",
        "zookeeper",
        "%",
        "%2F",
        "%2e",
        " ",
        "a b",
        "a!",
        "*",
        "\u{fffd}",
        "\u{e000}",
        "🔒",
        "锁",
        "null",
        "locks",
        "a\u{301}",
        "á",
        &longest,
    ];

    let mut guards = Vec::new();
    for name in names {
        let guard = coordinator.mutex(name).try_lock().await;
        guards.push(guard.unwrap_or_else(|error| panic!("{name:?} must be free: {error}")));
    }

    let other = fixture.coordinator().await;
    for name in names {
        assert!(is_busy(other.mutex(name).try_lock().await), "{name:?} is held");
    }

    for guard in guards {
        guard.release().await.expect("released");
    }
    fixture.wait_until_empty().await;
}
