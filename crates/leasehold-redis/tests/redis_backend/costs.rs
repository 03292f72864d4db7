//! The load that the backend puts on Redis, measured by the server's counters.

use std::assert_matches;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use leasehold_core::backend::{
    AttemptIds, BatchRead, KeyKind, KeyPath, LockBackend, QueueScope, Recency, Session,
};
use leasehold_fixtures::{long_timeout_builder, until};
use leasehold_redis::{RedisBackend, RedisConfig};
use leasehold_testkit::TEST_TIMEOUT;
use leasehold_testkit::conformance::record_behaviours;
use leasehold_testkit::proxy::Proxy;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::fixture::*;

/// Freezes time until the result is dropped. On a busy machine, a hold could otherwise last 50 ms
/// and start a watch, which costs a script and a connection.
fn freeze_time() -> mpsc::Sender<()> {
    let (guard, dropped) = mpsc::channel();
    // Tokio does not auto-advance paused time while a blocking task runs.
    tokio::task::spawn_blocking(move || dropped.recv());
    tokio::time::pause();
    guard
}

#[tokio::test]
async fn an_uncontended_lock_costs_two_script_calls() {
    const ROUNDS: u64 = 50;
    let server = server().await;
    let proxy = Proxy::start(&server.endpoint()).await;
    let backend = RedisBackend::new(RedisConfig::new(proxy.endpoint())).unwrap();
    let builder = long_timeout_builder(backend).ttl(LONG_TTL).runtime(Handle::current());
    let coordinator = builder.connect().await.unwrap();
    let _frozen = freeze_time();
    let cycle = async || coordinator.mutex("a").lock().await.unwrap().release().await.unwrap();

    // Load the scripts into the server's cache.
    cycle().await;
    let before = server.command_calls("evalsha").await;
    for _ in 0..ROUNDS {
        cycle().await;
    }

    assert_eq!(server.command_calls("evalsha").await - before, 2 * ROUNDS);
    for none in ["eval", "subscribe", "multi", "watch", "zrangebylex", "zrevrangebylex"] {
        assert_eq!(server.command_calls(none).await, 0, "{none}");
    }
    assert_eq!(proxy.connections(), 1, "no subscription without waiters");
}

/// A missing counter disables the fast paths, so each pair of paths creates and removes an entry.
#[tokio::test]
async fn fast_and_slow_paths_interoperate_and_notify_observers() {
    let server = server().await;
    let (_session, queue, ids) = open_queue(&server.endpoint(), LONG_TTL).await;
    let (_observer, observed, _) = open_queue(&server.endpoint(), LONG_TTL).await;

    let stored = async || {
        let members = server.command(&["ZRANGE", &key("index"), "0", "-1"]).await.texts();
        (members, server.command(&["HKEYS", &key("entries")]).await.texts().len())
    };
    let select_path = async |fast: bool| {
        if !fast {
            server.command(&["DEL", &key("seq")]).await;
        }
    };

    let empty = stored().await;
    assert_eq!(contenders(&*observed).await, []);
    for (fast_enqueue, fast_withdrawal) in [(true, true), (true, false), (false, true)] {
        select_path(fast_enqueue).await;
        let attempt = enqueue(&*queue, &ids).await;
        until(async || contenders(&*observed).await == [attempt]).await;
        queue.view(QueueScope::Own(attempt), &mut |own| assert_eq!(own.len(), 1)).await.unwrap();

        select_path(fast_withdrawal).await;
        withdraw(&*queue, attempt).await;
        queue.view(QueueScope::Own(attempt), &mut |own| assert!(own.is_empty())).await.unwrap();
        until(async || contenders(&*observed).await.is_empty()).await;
        assert_eq!(stored().await, empty);
    }
}

#[tokio::test]
async fn a_thousand_waiters_share_two_connections_and_one_subscription() {
    let _cited = record_behaviours("redis", &[71]);
    const WAITERS: usize = 1_000;
    let server = server().await;
    let proxy = Proxy::start(&server.endpoint()).await;
    let (session, queue, ids) = open_queue(&proxy.endpoint(), LONG_TTL).await;

    let mut attempts = Vec::new();
    for _ in 0..WAITERS {
        attempts.push(enqueue(&*queue, &ids).await);
    }

    let before = server.command_calls("evalsha").await;
    let (granted, mut grants) = tokio::sync::mpsc::unbounded_channel();
    for pair in attempts.windows(2) {
        let ahead = pair[0];
        let own = pair[1];
        let granted = granted.clone();
        let queue = session.queue(&lock("a"));
        tokio::spawn(async move {
            queue.wait(QueueScope::Whole, entry_target(ahead)).await.unwrap();
            granted.send(own).unwrap();
        });
    }

    assert_eq!(contenders(&*queue).await, attempts);
    let channels = server.command(&["PUBSUB", "CHANNELS"]).await.texts();
    assert_matches!(channels.as_slice(), [one] if one.ends_with(":queue:locks/a"));
    assert_eq!(server.command_calls("subscribe").await, 1);
    assert_eq!(proxy.connections(), 2);

    for pair in attempts.windows(2) {
        withdraw(&*queue, pair[0]).await;
        assert_eq!(soon(grants.recv()).await, Some(pair[1]));
    }
    assert!(grants.try_recv().is_err(), "a waiter was woken twice");

    // The listing, the releases, and the sweeps.
    let scripts = server.command_calls("evalsha").await - before;
    assert!((1_000..1_010).contains(&scripts), "{scripts} scripts");
}

#[tokio::test]
async fn handoffs_between_sessions_do_not_reload_the_queue() {
    const SESSIONS: usize = 8;
    const ROUNDS: usize = 25;
    let server = server().await;
    let mut tasks = JoinSet::new();
    let mut coordinators = Vec::new();
    for _ in 0..SESSIONS {
        coordinators.push(new_coordinator(&server.endpoint(), LONG_TTL).await);
    }

    let scripts = server.command_calls("evalsha").await;
    let messages = server.command_calls("publish").await;
    for coordinator in coordinators.clone() {
        tasks.spawn(async move {
            for _ in 0..ROUNDS {
                coordinator.mutex("a").lock().await.unwrap().release().await.unwrap();
            }
        });
    }
    soon(tasks.join_all()).await;

    let scripts = server.command_calls("evalsha").await - scripts;
    let messages = server.command_calls("publish").await - messages;
    // An entry's creation and removal are published to the queue's channel (no subscribers here),
    // to the entry's owner, and to the successor's owner.
    let acquisitions = SESSIONS * ROUNDS;
    assert!((4 * acquisitions..=5 * acquisitions).contains(&(messages as usize)), "{messages} messages");

    // Besides two scripts per acquisition, each session lists the queue once and sweeps a few
    // times.
    let extra = scripts as usize - 2 * SESSIONS * ROUNDS;
    assert!(extra <= SESSIONS * 6, "{extra} extra scripts");
}

#[tokio::test]
async fn unused_subscription_is_cancelled() {
    let server = server().await;
    let (_session, queue, ids) = open_queue(&server.endpoint(), LONG_TTL).await;
    enqueue(&*queue, &ids).await;
    contenders(&*queue).await;
    let channels = async || server.command(&["PUBSUB", "CHANNELS"]).await.texts().len();
    assert_eq!(channels().await, 1);
    sleep(Duration::from_secs(3)).await;
    assert_eq!(channels().await, 1, "an idle subscription stays for a while");
    sleep(Duration::from_secs(9)).await;
    assert_eq!(channels().await, 0);
    // Expect the session's connection and this query's. The previous query's connection may take a
    // moment to close.
    until(async || client_count(&server).await == 2).await;
    // The next read subscribes again and misses nothing.
    enqueue(&*queue, &ids).await;
    assert_eq!(contenders(&*queue).await.len(), 2);
    assert_eq!(channels().await, 1);
}

/// The queue exceeds both a listing page and the number of entries scanned in one step.
#[tokio::test]
async fn a_long_queue_is_listed_in_full() {
    const ENTRIES: usize = 3_000;
    let server = server().await;
    let (_session, queue, ids) = open_queue(&server.endpoint(), LONG_TTL).await;
    let observer = open(&server.endpoint(), LONG_TTL).await;
    let mut attempts = Vec::new();
    for _ in 0..ENTRIES {
        attempts.push(enqueue(&*queue, &ids).await);
    }
    assert_eq!(contenders(&*observer.queue(&lock("a"))).await, attempts);
    let entries = observer.queue(&lock("a")).entries().await.unwrap();
    assert!(entries.iter().map(|entry| entry.attempt).eq(attempts));
    assert!(entries.iter().all(|entry| entry.value == "value" && entry.version == entry.order));
    assert!(entries.is_sorted_by(|a, b| a.order < b.order));
}

/// Redis serves no other client during a script.
#[tokio::test]
async fn listing_locks_does_bounded_work_per_script() {
    const LOCKS: usize = 1_500;
    let server = server().await;
    let session = open(&server.endpoint(), LONG_TTL).await;
    let other = open(&server.endpoint(), LONG_TTL).await;
    let ids = AttemptIds::new().unwrap();
    for index in 0..LOCKS {
        let path = KeyPath::new(&options(LONG_TTL).namespace, KeyKind::Mutex, &format!("x{index}")).unwrap();
        enqueue(&*other.queue(&path), &ids).await;
    }

    for (prefix, expected, most_commands) in [("", LOCKS, 2_000), ("nothing", 0, 20)] {
        server.command(&["CONFIG", "RESETSTAT"]).await;
        assert_eq!(session.queues(KeyKind::Mutex, prefix).await.unwrap().len(), expected);

        let stats = server.command(&["INFO", "stats"]).await.text();
        let total = stats.lines().find_map(|line| line.strip_prefix("total_commands_processed:"));
        let commands: u64 = total.unwrap().trim().parse().unwrap();
        let scripts = server.command_calls("evalsha").await;
        assert!(commands / scripts < most_commands, "{commands} commands in {scripts} scripts");
    }
}

#[tokio::test]
async fn concurrent_requests_load_a_script_only_once() {
    let server = server().await;
    let session = open(&server.endpoint(), LONG_TTL).await;
    // Redis 7 counts subcommands separately.
    let loads = async || server.command_calls("script").await + server.command_calls("script|load").await;
    for _ in 0..2 {
        server.command(&["SCRIPT", "FLUSH"]).await;
        let before = loads().await;
        futures::future::try_join_all((0..32).map(|_| session.queues(KeyKind::Mutex, ""))).await.unwrap();
        assert_eq!(loads().await - before, 1);
    }
}

/// Opens a session and a read-only connection.
async fn session_and_reader(endpoint: &str) -> [Arc<dyn Session>; 2] {
    let backend = RedisBackend::new(RedisConfig::new(endpoint)).unwrap();
    let options = || session_options(LONG_TTL, TEST_TIMEOUT);
    [backend.open_session(options()).await.unwrap(), backend.open_read_only(options()).await.unwrap()]
}

#[tokio::test]
async fn a_batch_costs_one_script_call() {
    let server = server().await;
    let [session, reader] = session_and_reader(&server.endpoint()).await;
    let mut reads = held_locks(&*session, 60).await;
    reads.extend(written_registers(&*session, KeyKind::Register, 60).await);
    let attempt = enqueue(&*session.queue(&lock("a")), &AttemptIds::new().unwrap()).await;
    reads.push(BatchRead::Entry(lock("a"), attempt));
    assert_eq!(unanswered(&*session, &reads).await, [0_usize; 0]);
    assert_eq!(unanswered(&*reader, &reads).await, [0_usize; 0]);

    let before = server.command_calls("evalsha").await;
    session.read_batch(&reads, Recency::Current).await.unwrap();

    assert_eq!(server.command_calls("evalsha").await - before, 1);
}

#[tokio::test]
async fn a_reader_needs_five_commands_for_a_batch_of_queues() {
    let server = server().await;
    let [session, reader] = session_and_reader(&server.endpoint()).await;
    let reads = held_locks(&*session, 128).await;
    assert_eq!(unanswered(&*reader, &reads).await, [0_usize; 0]);

    server.command(&["CONFIG", "RESETSTAT"]).await;
    reader.read_batch(&reads, Recency::Current).await.unwrap();

    for (command, calls) in [("zrangebylex", 1), ("mget", 1), ("hmget", 3)] {
        assert_eq!(server.command_calls(command).await, calls, "{command}");
    }
}

#[tokio::test]
async fn a_batch_only_leaves_out_a_long_queue_and_does_bounded_work_per_script() {
    let server = server().await;
    let [session, reader] = session_and_reader(&server.endpoint()).await;
    let reads = held_locks(&*session, 30).await;
    let ids = AttemptIds::new().unwrap();
    for number in 0..30 {
        let queue = session.queue(&lock(&format!("{number:04}")));
        for _ in 0..if number == 3 { 300 } else { 20 } {
            enqueue(&*queue, &ids).await;
        }
    }
    assert_eq!(unanswered(&*session, &reads).await, [3]);
    assert_eq!(unanswered(&*reader, &reads[..24]).await, [3]);

    let before = server.command_calls("evalsha").await;
    session.read_batch(&reads, Recency::Current).await.unwrap();

    assert_eq!(server.command_calls("evalsha").await - before, 2);
}

#[tokio::test]
async fn a_batch_hides_expired_sessions_and_leaves_out_unusual_registers() {
    let server = server().await;
    let [session, reader] = session_and_reader(&server.endpoint()).await;
    let mut reads = written_registers(&*session, KeyKind::Register, 5).await;
    let key_of = |name: &str| key(&format!("register:{}/{name}", KeyKind::Register.segment()));
    server.command(&["SET", &key_of("0000"), "foreign"]).await;
    server.command(&["HDEL", &key_of("0001"), "value"]).await;
    server.command(&["HSET", &key_of("0002"), "version", "7"]).await;
    server.command(&["HSET", &key_of("0003"), "unconfirmed", "7"]).await;

    let expired = open(&server.endpoint(), LONG_TTL).await;
    reads.extend(held_locks(&*expired, 8).await);
    held_locks(&*session, 4).await;
    server.command(&["DEL", &key(&format!("session:{}", expired.id()))]).await;

    assert_eq!(unanswered(&*reader, &reads[4..]).await, [0_usize; 0]);
    assert_eq!(unanswered(&*session, &reads).await, [0, 1, 2, 3]);
}

#[tokio::test]
async fn checking_an_unchanged_register_does_not_download_it() {
    let server = server().await;
    let proxy = Proxy::start(&server.endpoint()).await;

    for session in session_and_reader(&proxy.endpoint()).await {
        let writer = open(&server.endpoint(), LONG_TTL).await;
        let seen = filled_register(&*writer, &register("r"), 100_000).await;
        assert!(session.register_matches(&register("r"), &seen).await.unwrap());

        // The proxy also counts the replies to background requests, which can fall into any one
        // check, but are far smaller than the value.
        let mut bytes = Vec::new();
        for _ in 0..5 {
            let before = proxy.counts().reply_bytes;
            assert!(session.register_matches(&register("r"), &seen).await.unwrap());
            bytes.push(proxy.counts().reply_bytes - before);
        }
        assert!(bytes.iter().any(|bytes| *bytes < 1_000), "{bytes:?}");
        assert!(bytes.iter().all(|bytes| *bytes < 100_000), "{bytes:?}");
    }
}

/// A reader only compares the prefix once per connection.
#[tokio::test]
async fn a_reused_version_does_not_match_a_fingerprint() {
    let server = server().await;
    let [session, reader] = session_and_reader(&server.endpoint()).await;
    let seen = filled_register(&*session, &register("r"), 5_000).await;
    assert!(session.register_matches(&register("r"), &seen).await.unwrap());
    assert!(reader.register_matches(&register("r"), &seen).await.unwrap());

    let key = key(&format!("register:{}/r", KeyKind::Register.segment()));
    server.command(&["HSET", &key, "value", &"b".repeat(5_000)]).await;
    assert!(!session.register_matches(&register("r"), &seen).await.unwrap());

    server.command(&["CLIENT", "KILL", "TYPE", "normal"]).await;
    assert!(!retry_transient(async || reader.register_matches(&register("r"), &seen).await).await);
}
